"""Runs saving.py on a node-local folder, with the process count read from a file."""

import json
import multiprocessing
import os
import runpy
import sys
from pathlib import Path

count = int(Path("processes").read_text()) if Path("processes").exists() else 1


def train(local_rank: int) -> None:
    os.environ["RANK"] = str(int(os.environ["MUSTER_RANK"]) * count + local_rank)
    os.environ["WORLD_SIZE"] = str(int(os.environ["MUSTER_GANG_SIZE"]) * count)
    os.environ.update(LOCAL_RANK=str(local_rank), LOCAL_WORLD_SIZE=str(count))
    sys.argv[1] = json.dumps({**json.loads(sys.argv[1]), "folder": os.environ["MUSTER_NODE"]})
    runpy.run_path(str(Path(__file__).with_name("saving.py")))


if count == 1:
    train(0)
else:
    for number in range(count):
        multiprocessing.get_context("fork").Process(target=train, args=[number]).start()
