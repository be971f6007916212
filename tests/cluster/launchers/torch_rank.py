"""torch_rank.py [spawn|lightning]: ranks that communicate until they are disturbed.

They succeed after a restart. A rank fails once the file `fail-RANK` exists.
"""

import os
import sys
import time

import torch
import torch.distributed as dist


def communicate():
    rank = dist.get_rank() if dist.is_initialized() else 0
    os.write(1, f"rank {rank} has pid {os.getpid()}\n".encode())
    while os.environ["MUSTER_GENERATION"] == "1":
        if dist.is_initialized():
            dist.all_reduce(torch.ones(1))
        if os.path.exists(f"fail-{rank}"):
            raise ValueError("a mistake")
        time.sleep(0.05)
    if dist.is_initialized():
        # Otherwise a rank could close its connections while its peer is still setting them up.
        dist.barrier()


def spawned(rank):
    dist.init_process_group("gloo", rank=rank, world_size=2)
    communicate()
    dist.destroy_process_group()


if __name__ == "__main__":
    if sys.argv[1:] == ["spawn"]:
        torch.multiprocessing.spawn(spawned, nprocs=2)
    elif sys.argv[1:] == ["lightning"]:
        from lightning.fabric import Fabric

        Fabric(accelerator="cpu", devices=2, strategy="ddp").launch()
        communicate()
    elif os.environ["WORLD_SIZE"] == "1":
        communicate()
    else:
        dist.init_process_group("gloo")
        communicate()
        dist.destroy_process_group()
