"""A data-parallel training with the fault that its argument names. It does not import Muster."""

import os
import signal
import sys
import threading
import time

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader

FAULT = sys.argv[1]
FAULTY_STEP = 30
ENDS = FAULT in ("nan", "diverged", "same-data", "no-group", "own-group", "no-gradient")


class Samples:
    def __len__(self):
        return FAULTY_STEP + 5 if ENDS else 100_000

    def __getitem__(self, index):
        if FAULT == "loader" and RANK == 1 and index == FAULTY_STEP:
            threading.Event().wait()
        seed = index if FAULT == "same-data" else index * 10 + RANK
        return torch.randn(4, 8, generator=torch.Generator().manual_seed(seed))


def train():
    body, head = torch.nn.Linear(8, 8), torch.nn.Linear(8, 1)
    if FAULT == "own-group":
        dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
    elif FAULT != "no-group":
        dist.init_process_group("gloo")
        metrics = dist.new_group()
        body, head = DistributedDataParallel(body), DistributedDataParallel(head)
    model = torch.nn.Sequential(body, head.module if FAULT == "diverged" else head)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)

    for step, batch in enumerate(DataLoader(Samples(), batch_size=None, num_workers=1)):  # loader
        if RANK == 1 and step == FAULTY_STEP:
            if FAULT == "barrier":
                dist.barrier()  # barrier
            elif FAULT == "group":
                dist.all_reduce(batch, group=metrics)  # group
            elif FAULT == "stop":
                print(f"stops process {os.getpid()}", flush=True)
                os.kill(os.getpid(), signal.SIGSTOP)  # stop
            elif FAULT == "nan":
                batch[0, 0] = torch.nan
        time.sleep(0.1 if FAULT == "slow" and RANK == 1 else 0.005)
        optimizer.zero_grad()
        model(batch).square().mean().backward()
        if FAULT == "no-gradient":
            optimizer.zero_grad()
        optimizer.step()


RANK = int(os.environ["RANK"])
if __name__ == "__main__":
    train()
    if dist.is_initialized():
        dist.barrier()
        dist.destroy_process_group()
