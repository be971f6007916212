"""Saves two checkpoints with one file for each rank, and then writes a result."""

import os
from pathlib import Path

import muster

rank = os.environ["RANK"]
muster.init()
for step in (1, 2):
    muster.step(step, loss=0.1 / step)
    with muster.checkpoint(step) as checkpoint:
        checkpoint.path(f"{rank}.txt").write_text(f"rank {rank} at step {step}")
Path("result.txt").write_text("the result")
