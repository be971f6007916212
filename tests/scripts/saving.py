"""Counts steps and saves a checkpoint on request. Marker files in its directory inject faults."""

import json
import os
import sys
import time
from pathlib import Path

import muster

rank = os.environ["RANK"]


def is_told(what: str) -> bool:
    return Path(f"{what}-{rank}").exists()


def hold(what: str) -> None:
    if is_told(what):
        print(f"rank {rank} is held")
    while is_told(what):
        time.sleep(0.02)


print("it is told of", os.getenv("MUSTER_RESUME_STEP"), "in", os.getenv("MUSTER_RESUME_DIR"))
resume = muster.init(**json.loads(sys.argv[1]))
step = resume.step if resume else 0
if resume:
    saved = [int(file.read_text()) for file in resume.folder.glob("*.txt")]
    assert set(saved) == {step} == {int(os.environ["MUSTER_RESUME_STEP"])}
    print(f"rank {rank} reads {len(saved)} files")
Path(f"pid-{rank}").write_text(str(os.getpid()))
print(f"rank {rank} resumes from {step}.")
while not muster.should_stop():
    step += 1
    time.sleep(0.02)
    if step == 4 and is_told("raise"):
        raise ValueError("the batch is empty")
    if is_told("miss"):
        raise RuntimeError("Connection closed by peer")
    muster.step(step, loss=1 / step)
    hold("hold-step")
    if muster.should_save() and not is_told("ignore"):
        try:
            with muster.checkpoint(step) as ckpt:
                ckpt.path(f"{rank}.txt").write_text(f"{step:8}")
                hold("hold-save")
                if is_told("large"):
                    ckpt.shared("in parts/100% ü#?").write_bytes(os.urandom(9 << 20))
                if is_told("full"):
                    Path("/dev/full").write_text("more")
        except OSError as error:
            print(error)
        if is_told("end"):
            break
