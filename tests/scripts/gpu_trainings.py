"""Trainings for two GPUs with NCCL, each with one fault or none.

Usage: gpu_trainings.py NAME. A comment marks each line that a finding must name.
"""

import gc
import os
import sys
import threading
import time
from datetime import timedelta

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader

NAME = sys.argv[1]
FAULTY_STEP = 20
# The argument of `torch.cuda._sleep` for about a second.
SECOND = 10**9


def misbehave(model, loss):
    if NAME in ("barrier", "timeout") and rank == 0:
        dist.barrier()  # barrier
    elif NAME in ("extra", "unread") and rank == 0:
        dist.all_reduce(loss.detach())  # extra
    elif NAME == "exchange":
        dist.recv(loss.detach(), 1 - rank)  # exchange
        dist.send(loss.detach(), 1 - rank)
    elif NAME == "lone-recv" and rank == 0:
        dist.recv(loss.detach(), 1)  # lone-recv
    elif NAME == "kernel" and rank == 1:
        torch.cuda._sleep(3600 * SECOND)
    elif NAME == "killed" and rank == 1 and os.environ["MUSTER_GENERATION"] == "1":
        print(f"rank 1 waits in process {os.getpid()}", flush=True)
        threading.Event().wait()
    elif NAME == "nan":
        model.module.weight.data.fill_(float("nan"))


def train():
    if NAME == "start" and rank == 0:
        threading.Event().wait()  # start
    model = DistributedDataParallel(torch.nn.Linear(8, 1).cuda())
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    for step in range(50 if NAME in ("nan", "killed") else 400):
        loss = model(torch.randn(8, 8, device="cuda")).square().mean()
        optimizer.zero_grad()
        loss.backward()  # backward
        optimizer.step()
        if step == FAULTY_STEP:
            misbehave(model, loss)
        if NAME == "slow" and rank == 1:
            time.sleep(0.25)
        if NAME not in ("unread", "kernel"):
            loss.item()


def train_with_workers():
    """Each epoch forks right after a sample, and its workers collect the inherited garbage."""
    torch.manual_seed(rank)
    model = DistributedDataParallel(torch.nn.Linear(8, 1).cuda())
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    loader = DataLoader(
        torch.randn(32, 8),
        8,
        num_workers=2,
        pin_memory=True,
        worker_init_fn=lambda _: gc.collect(),
        multiprocessing_context="fork",
    )
    for _ in range(4):
        for inputs in loader:
            optimizer.zero_grad()
            model(inputs.cuda(non_blocking=True)).square().mean().backward()
            optimizer.step()
    # One write, because the ranks share their output under torchrun.
    sys.stdout.write(f"result of rank {rank}: {model.module.weight.tolist()}\n")


def train_as_pipeline():
    """The second stage is slow, and once takes longer than a deadlock needs to be reported."""
    stage = torch.nn.Linear(8, 8).cuda()
    optimizer = torch.optim.SGD(stage.parameters(), 0.01)
    for step in range(12):
        optimizer.zero_grad()
        exchanged = torch.empty(4, 8, device="cuda")
        if rank == 0:
            outputs = stage(torch.randn(4, 8, device="cuda"))
            dist.send(outputs.detach(), 1)
            dist.recv(exchanged, 1)
            outputs.backward(exchanged)
        else:
            dist.recv(exchanged, 0)
            torch.cuda._sleep(30 * SECOND if step == 5 else SECOND // 2)
            stage(exchanged.requires_grad_()).square().mean().backward()
            dist.send(exchanged.grad, 0)
        optimizer.step()
        torch.cuda.synchronize()


torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
dist.init_process_group("nccl", timeout=timedelta(seconds=35) if NAME == "timeout" else None)
rank = dist.get_rank()
{"workers": train_with_workers, "pipeline": train_as_pipeline}.get(NAME, train)()
dist.destroy_process_group()
