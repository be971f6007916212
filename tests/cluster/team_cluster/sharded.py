"""Saves a shard on each rank when asked to, and prints all shards after a restart."""

import itertools
import os
import time

import muster

rank = os.environ["RANK"]
resume = muster.init()
if resume:
    shards = [resume.path(f"{shard}.txt").read_text() for shard in range(2)]
    print("resumed with", *shards)
    raise SystemExit

for step in itertools.count(1):
    muster.step(step)
    if step == 1:
        print("training", flush=True)
    if muster.should_save():
        with muster.checkpoint(step) as checkpoint:
            checkpoint.path(f"{rank}.txt").write_text(f"shard-{rank}")
    time.sleep(0.05)
