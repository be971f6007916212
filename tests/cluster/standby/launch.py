"""Starts two ranks with variables that differ at each start, as torchrun does."""

import os
import subprocess
import sys
import uuid

ranks = []
for rank in ["0", "1"]:
    own = {"RANK": rank, "LOCAL_RANK": rank, "TORCHELASTIC_ERROR_FILE": f"/tmp/{uuid.uuid4()}"}
    command = [sys.executable, "-u", "probe.py"]
    ranks.append(subprocess.Popen(command, env={**os.environ, **own}, start_new_session=True))

_, status = os.wait()
if status:
    for rank in ranks:
        rank.terminate()
os.wait()
sys.exit(1 if status else 0)
