"""Waits for a file of predictions and labels, and reports their accuracy to Katib's DBManager."""

import sys
import time
from pathlib import Path

from kubeflow.katib import report_metrics

predictions = Path(sys.argv[1])
while not predictions.exists():
    time.sleep(0.1)
rows = [line.split() for line in predictions.read_text().splitlines()]
accuracy = sum(predicted == label for predicted, label in rows) / len(rows)
print(f"{len(rows)} predictions, of which {accuracy:.1%} are right")
report_metrics({"accuracy": accuracy})
