"""Joins a group with the library that `library.txt` names, and prints its ranks and nodes."""

import os
import sys
from pathlib import Path

library = Path("library.txt").read_text()
node = os.readlink("/proc/self/ns/net")
nodes = [node]

if library == "mpi":
    from mpi4py import MPI

    nodes = MPI.COMM_WORLD.allgather(node)
else:
    import torch.distributed as dist

    if library == "accelerate":
        from accelerate import Accelerator

        Accelerator(cpu=True)
    elif library == "lightning":
        from lightning import Trainer
        from lightning.pytorch.demos.boring_classes import BoringModel

        options = eval(f"dict({Path('trainer.txt').read_text()})")
        Trainer(fast_dev_run=True, enable_progress_bar=False, **options).fit(BoringModel())
    else:
        dist.init_process_group("gloo")

    if dist.is_initialized():
        nodes *= dist.get_world_size()
        dist.all_gather_object(nodes, node)
        dist.barrier()
        dist.destroy_process_group()

sys.stdout.write(f"{len(nodes)} ranks on {len(set(nodes))} nodes\n")
