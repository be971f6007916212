"""Keeps one checkpoint, and loads it only with --continue. It is killed once, at step 55."""

import os
import signal
import sys
from pathlib import Path

saved = Path("ckpt.txt")
first = int(saved.read_text().rstrip()) + 1 if "--continue" in sys.argv else 1
print(f"starting at step {first}", flush=True)
for step in range(first, 101):
    if step % 10 == 0:
        # A file of this size is copied while the script already runs again.
        saved.write_text(str(step).ljust(4 << 20))
    if step == 55 and os.environ["MUSTER_GENERATION"] == "1":
        os.kill(os.getpid(), signal.SIGKILL)
