"""Counts steps at any world size and survives other ranks. Marker files inject faults."""

import os
import signal
import socket
import time
from pathlib import Path

import muster

rank, world = os.environ["RANK"], os.environ["WORLD_SIZE"]


@muster.restartable
def train() -> None:
    socket.create_connection((os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))).close()
    if Path(f"hang-{rank}-g{os.environ['MUSTER_GENERATION']}").exists():
        signal.pause()
    resume = muster.init(pause_within=5, timeout=float(os.environ.get("TIMEOUT", "600")))
    step = int(resume.path("step").read_text()) if resume else 0
    generation, node = os.environ["MUSTER_GENERATION"], os.environ["MUSTER_NODE"]
    muster.step(step)
    print(f"g{generation}: {rank} {world} {os.getpid()} {node} {step}")
    while not muster.should_stop():
        step += 1
        time.sleep(0.02)
        if Path(f"raise-{rank}").exists():
            raise ValueError("the batch is empty")
        muster.step(step)
        if muster.should_save():
            with muster.checkpoint(step) as ckpt:
                if rank == "0":
                    ckpt.path("step").write_text(str(step))


train()
