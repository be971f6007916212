"""count.py TAG: makes steps until the file TAG.end exists.

Each rank appends its starts to TAG.starts, and rank 0 its steps to TAG.steps. A save takes as many
seconds as SAVE_SECONDS says, and SAVE_EVERY schedules saves.
"""

import itertools
import os
import socket
import sys
import time
from pathlib import Path

import muster

tag, rank = sys.argv[1], os.environ["RANK"]


def append(suffix, *words):
    with open(f"{tag}.{suffix}", "a") as file:
        file.write(" ".join(map(str, words)) + "\n")


resume = muster.init(every=float(os.environ.get("SAVE_EVERY", "3600")))
first = resume.step + 1 if resume else 1
cpus = ",".join(map(str, sorted(os.sched_getaffinity(0))))
Path(f"{tag}.pid{rank}").write_text(str(os.getpid()))
append("starts", f"rank={rank} host={socket.gethostname()} first={first} cpus={cpus}")
for step in itertools.count(first):
    time.sleep(0.1)
    muster.step(step)
    if rank == "0":
        append("steps", step)
    if muster.should_save():
        with muster.checkpoint(step) as checkpoint:
            time.sleep(float(os.environ.get("SAVE_SECONDS", "0")))
            checkpoint.path(f"state-{rank}").touch()
    if muster.should_stop():
        sys.exit(143)
    if f"{tag}.end" in os.listdir():
        break
print("finished", tag)
