"""Prints how long the training pauses for a checkpoint, with and without the module."""

import os
import shutil
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp

import muster

megabytes, rounds = map(int, sys.argv[1:])
state = {f"layer{index}": torch.rand(megabytes << 14) for index in range(16)}
bare = Path("bare")


def bare_save(step):
    with open(bare / "model.pt", "wb") as file:
        torch.save(state, file)
        file.flush()
        os.fsync(file.fileno())
    return lambda: True


def muster_save(step):
    with muster.checkpoint(step) as ckpt:
        torch.save(state, ckpt.path("model.pt"))
    return lambda: ckpt.committed


def bare_async(step):
    return dcp.async_save(state, checkpoint_id=bare / "state").result


def muster_async(step):
    with muster.checkpoint(step) as ckpt:
        ckpt.wait_for(dcp.async_save(state, checkpoint_id=ckpt.shared("state")))
    return lambda: ckpt.committed


dist.init_process_group("gloo")
muster.init(keep=1)
# The first round only warms up.
for number, save in enumerate([bare_save, muster_save, bare_async, muster_async] * (rounds + 1)):
    bare.mkdir()
    start = time.perf_counter()
    finish = save(number)
    muster.step(number + 1)
    pause = time.perf_counter() - start
    assert finish()
    shutil.rmtree(bare)
    if number >= 4:
        print(save.__name__, pause, flush=True)
dist.destroy_process_group()
