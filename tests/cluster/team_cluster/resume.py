"""Saves a checkpoint, loses rank 1, and prints what each rank finds after the restart."""

import os
import signal

import muster

rank = os.environ["RANK"]
resume = muster.init()
if resume:
    print(f"resumed at {resume.step} with {resume.path(f'{rank}.txt').read_text()}")
    raise SystemExit

muster.step(3)
with muster.checkpoint(3) as checkpoint:
    checkpoint.path(f"{rank}.txt").write_text(f"the state of rank {rank}")
if rank == "1":
    os.kill(os.getpid(), signal.SIGKILL)
signal.pause()
