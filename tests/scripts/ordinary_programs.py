"""Small programs that do not know Muster. Each has a property of a well-known public program.

Usage: ordinary_programs.py NAME [PORT]. Each process that trains prints its loss, and appends its
weights to a file, so that a process too many changes both.
"""

import copy
import os
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, DistributedSampler

DEVICE = "cuda" if torch.cuda.is_available() else "cpu"
BACKEND = "nccl" if DEVICE == "cuda" else "gloo"
SAMPLES = torch.randn(48, 8, generator=torch.Generator().manual_seed(0))


def network(outputs=1):
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(8, 8), nn.Dropout(0.1), nn.Tanh(), nn.Linear(8, outputs))


def sgd(model):
    return torch.optim.SGD(model.parameters(), lr=0.05)


def loss_of(model, batch):
    return (model(batch) - batch[:, :1]).square().mean()


def batches(rank=0, ranks=1):
    return SAMPLES[rank::ranks].to(DEVICE).split(4)


def descend(optimizer, loss):
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    return loss


def train(model, data):
    optimizer = sgd(model)
    return [descend(optimizer, loss_of(model, batch)) for batch in data][-1]


def report(loss, weights: Iterable[torch.Tensor], rank=0):
    # One write, because the ranks share their output without Muster.
    sys.stdout.write(f"{dict(loss=loss.item(), rank=rank)}\n")
    with Path(f"weights-{rank}.txt").open("a") as file:
        print([weight.tolist() for weight in weights], file=file)


def join_group():
    if DEVICE == "cuda":
        torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
    dist.init_process_group(BACKEND)
    return dist.get_rank(), dist.get_world_size()


def leave_group():
    dist.barrier()
    dist.destroy_process_group()


def data_parallel():
    rank, ranks = join_group()
    model = DistributedDataParallel(network().to(DEVICE))
    report(train(model, batches(rank, ranks)), model.parameters(), rank)
    leave_group()


def single():
    model = network().to(DEVICE)
    report(train(model, batches()), model.parameters())


def no_optimizer():
    model = network().to(DEVICE)
    for batch in batches():
        model.zero_grad()
        loss = loss_of(model, batch)
        loss.backward()
        for weight in model.parameters():
            weight.data.add_(weight.grad, alpha=-0.05)
    report(loss, model.parameters())


def two_optimizers():
    generator, critic = network(8).to(DEVICE), network().to(DEVICE)
    generating, criticizing = sgd(generator), sgd(critic)
    for batch in batches():
        fake = generator(torch.randn_like(batch))
        descend(criticizing, (critic(fake.detach()) - critic(batch)).mean())
        loss = descend(generating, -critic(fake).mean())
    report(loss, [*generator.parameters(), *critic.parameters()])


def rank_sniffing():
    """Prints its settings, and takes RANK as a request for NCCL, whatever the device."""
    for setting in ("layers = 2", "batch_size = 4", "max_iters = 12", "eval_iters = 1"):
        print(f"Setting: {setting}", flush=True)
    if "RANK" in os.environ:
        dist.init_process_group("nccl")
    single()


def own_variables(rank):
    numbers = {"RANK": str(rank), "LOCAL_RANK": str(rank), "WORLD_SIZE": "2"}
    return {**numbers, "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": sys.argv[2]}


def spawned(rank):
    os.environ.update(own_variables(rank))
    data_parallel()


def spawn():
    torch.multiprocessing.spawn(spawned, nprocs=2)


def own_launcher():
    command = [sys.executable, __file__, "data_parallel"]
    ranks = [subprocess.Popen(command, env=os.environ | own_variables(rank)) for rank in (0, 1)]
    sys.exit(any([rank.wait() for rank in ranks]))


def subgroups():
    """Rank 0 has no optimizer. It hands out the data, and the other ranks train in a group."""
    rank, ranks = join_group()
    trainers = dist.new_group(list(range(1, ranks)))
    data = SAMPLES.clone() if rank == 0 else torch.empty_like(SAMPLES)
    dist.broadcast(data, 0)
    if rank > 0:
        model = DistributedDataParallel(network(), process_group=trainers)
        report(train(model, data[rank - 1 :: ranks - 1].split(4)), model.parameters(), rank)
    leave_group()


def average_with_workers():
    rank, _ = join_group()
    model = DistributedDataParallel(network().to(DEVICE))
    average, optimizer = copy.deepcopy(model.module), sgd(model)
    sampler = DistributedSampler(SAMPLES)
    loader = DataLoader(SAMPLES, 4, sampler=sampler, num_workers=1, pin_memory=True)
    for epoch in range(2):
        sampler.set_epoch(epoch)
        for batch in loader:
            loss = descend(optimizer, loss_of(model, batch.to(DEVICE, non_blocking=True)))
            for mean, weight in zip(average.parameters(), model.parameters(), strict=True):
                mean.data.lerp_(weight.data, 0.1)
    report(loss, average.parameters(), rank)
    leave_group()


def fsdp2():
    from torch.distributed.fsdp import fully_shard

    rank, ranks = join_group()
    model = fully_shard(network().to(DEVICE))
    loss = train(model, batches(rank, ranks))
    report(loss, [weight.full_tensor() for weight in model.parameters()], rank)
    leave_group()


def accelerate():
    from accelerate import Accelerator

    accelerator, model = Accelerator(), network()
    model, optimizer, loader = accelerator.prepare(model, sgd(model), DataLoader(SAMPLES, 4))
    for batch in loader:
        optimizer.zero_grad()
        loss = loss_of(model, batch)
        accelerator.backward(loss)
        optimizer.step()
    report(loss, model.parameters(), accelerator.process_index)
    accelerator.end_training()


def lightning():
    from lightning import LightningModule, Trainer

    class Module(LightningModule):
        def __init__(self):
            super().__init__()
            self.model = network()

        def training_step(self, batch):
            self.loss = loss_of(self.model, batch)
            return self.loss

        def configure_optimizers(self):
            return sgd(self)

    module = Module()
    quiet = {"logger": False, "enable_checkpointing": False, "enable_progress_bar": False}
    trainer = Trainer(devices=2, max_epochs=1, **quiet)
    trainer.fit(module, DataLoader(SAMPLES, 4))
    report(module.loss, module.parameters(), trainer.global_rank)


if __name__ == "__main__":
    globals()[sys.argv[1]]()
