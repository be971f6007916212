"""Trainings that resemble faulty ones, or that a careless observer would disturb.

Usage: healthy_trainings.py SECONDS [NAME...]. Each training prints a digest of its result, and then
rests for SECONDS, so that its last samples are judged before the next one replaces them.
"""

import contextlib
import copy
import hashlib
import io
import sys
import time
import warnings
from pathlib import Path

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.utils.data import DataLoader, TensorDataset

STEPS = 70
TRAININGS = {}


def training(function):
    TRAININGS[function.__name__] = function
    return function


def network(outputs=1):
    return nn.Sequential(nn.Linear(8, 16), nn.Tanh(), nn.Linear(16, outputs))


def sgd(model):
    return torch.optim.SGD(model.parameters(), lr=0.01)


def batches(steps=STEPS, seed=None):
    generator = torch.Generator().manual_seed(RANK if seed is None else seed)
    return [torch.randn(4, 8, generator=generator) for _ in range(steps)]


def train(model, optimizer, data=None, step=None):
    for batch in data or batches():
        optimizer.zero_grad()
        (model(batch) - batch[:, :1]).square().mean().backward()
        (step or optimizer.step)()
    return model


# This is first, because only the steps before a process's first gradient can be `WeightsUnchanged`.
@training
def partly_frozen_with_a_rate_of_zero_and_skipped_steps():
    model = network()
    model[0].requires_grad_(False)
    model = DDP(model)
    optimizer = torch.optim.SGD(model.parameters(), lr=0)
    scaler = torch.amp.GradScaler("cpu", init_scale=2.0**127)
    for batch in batches():
        optimizer.zero_grad()
        scaler.scale(1e6 * model(batch).square().mean()).backward()
        scaler.step(optimizer)
        scaler.update()
    return model


@training
def saving_whole_models():
    model = DDP(network())
    optimizer = sgd(model)

    def step():
        optimizer.step()
        with warnings.catch_warnings():
            warnings.simplefilter("error")
            torch.save([copy.deepcopy(model.module), model, optimizer], io.BytesIO())

    rows = TensorDataset(torch.cat(batches()))
    # A worker from the fork server, which is the default of Python 3.14, would run this file again.
    data = DataLoader(rows, batch_size=4, num_workers=1, multiprocessing_context="fork")
    return train(model, optimizer, (batch for (batch,) in data), step)


@training
def batches_with_attributes():
    class Batch(dict):
        def __getattr__(self, name):
            return self.setdefault(name, torch.rand(1))

    class Model(nn.Linear):
        def forward(self, batch):
            return super().forward(batch.x)

    model = DDP(Model(8, 1))
    train(lambda batch: model(Batch(x=batch)), sgd(model))
    return model


@training
def evaluation_on_rank_0():
    model = DDP(network())
    train(model, sgd(model))
    end = time.monotonic() + 6 * float(sys.argv[1])
    while RANK == 0 and time.monotonic() < end:
        with torch.no_grad():
            model.module(torch.zeros(4, 8))
        time.sleep(0.05)
    dist.barrier()
    return model


@training
def gan_with_one_seed():
    generator, critic = DDP(network(8)), DDP(network())
    optimizers = sgd(generator), sgd(critic)
    for batch in batches():
        optimizers[0].zero_grad()
        critic(generator(torch.randn(4, 8))).mean().backward()
        optimizers[0].step()
        optimizers[1].zero_grad()
        critic(batch).square().mean().backward()
        optimizers[1].step()
    return generator


@training
def zero_redundancy():
    from torch.distributed.optim import ZeroRedundancyOptimizer

    model = DDP(network())
    return train(model, ZeroRedundancyOptimizer(model.parameters(), torch.optim.Adam, lr=0.01))


@training
def optimizer_subclass():
    class Subclass(torch.optim.SGD):
        def step(self, closure=None):
            return super().step(closure)

    model = DDP(network())
    sgd(model)
    return train(model, Subclass(model.parameters(), lr=0.01))


@training
def local_sgd_with_a_hook():
    from torch.distributed.algorithms.ddp_comm_hooks import post_localSGD_hook as hooks

    model = DDP(network())
    own_group, _ = dist.new_subgroups(1)
    model.register_comm_hook(hooks.PostLocalSGDState(None, own_group, 5), hooks.post_localSGD_hook)
    return train(model, sgd(model))


@training
def local_sgd_without_synchronization():
    model = DDP(network())
    optimizer = sgd(model)
    for index, batch in enumerate(batches()):
        with model.no_sync() if index % 8 == 6 else contextlib.nullcontext():
            train(model, optimizer, [batch])
    return model


@training
def ignored_parameters():
    model = network()
    DDP._set_params_and_buffers_to_ignore_for_model(model, ["2.weight", "2.bias"])
    model = DDP(model)
    return train(model, sgd(model))


@training
def skipped_steps():
    model = DDP(network())
    optimizer, scaler = sgd(model), torch.amp.GradScaler("cpu", init_scale=2.0**127)
    for batch in batches():
        optimizer.zero_grad()
        scaler.scale(model(batch).square().sum() * 100).backward()
        scaler.step(optimizer)
        scaler.update()
        model.module[2].weight.data.clamp_(-0.01, 0.01)
    return model


@training
def weights_fixed_at_infinity():
    model = nn.Sequential(network(2), nn.Softmax(1))
    model[0][2].bias.data[0] = -torch.inf
    return train(model, sgd(model))


@training
def fsdp():
    from torch.distributed.fsdp import fully_shard

    model = fully_shard(network(), mesh=init_device_mesh("cpu", (dist.get_world_size(),)))
    return train(model, sgd(model))


@training
def tensor_parallelism():
    from torch.distributed.tensor import parallel

    plan = {"0": parallel.ColwiseParallel(), "2": parallel.RowwiseParallel()}
    mesh = init_device_mesh("cpu", (dist.get_world_size(),))
    model = parallel.parallelize_module(network(), mesh, plan)
    return train(model, sgd(model), batches(seed=0))


@training
def compiled():
    graphs = []

    def backend(graph, _inputs):
        graphs.append(len(graph.graph.nodes))
        return graph.forward

    model = DDP(network())
    optimizer = torch.optim.Adam(model.parameters())
    train(model, optimizer, batches(2))
    step = torch.compile(optimizer.step, backend=backend)
    train(torch.compile(model, backend=backend), optimizer, step=step)
    print(f"result of rank {RANK}: graphs {graphs}\n", end="", flush=True)
    return model


@training
def traced():
    from torch.fx.experimental.proxy_tensor import make_fx

    model = network()
    optimizer = sgd(model)
    graph = make_fx(lambda data: train(model, optimizer, data) and None)(batches(3)).graph
    print(f"result of rank {RANK}: nodes {len(graph.nodes)}\n", end="", flush=True)
    return model


# This is last, because the ranks have counted different numbers of steps afterwards.
@training
def uneven_inputs():
    model = DDP(network())
    optimizer = sgd(model)
    for _ in range(20):
        with model.join():
            train(model, optimizer, batches(10 + RANK))
    return model


dist.init_process_group("gloo")
RANK = dist.get_rank()
for name in sys.argv[2:] or TRAININGS:
    torch.manual_seed(0)
    model = TRAININGS[name]()
    weights = [getattr(it, "_local_tensor", it).tolist() for it in model.parameters()]
    digest = hashlib.sha256(repr([weights, torch.rand(1).item()]).encode()).hexdigest()
    print(f"result of rank {RANK}: {name} {digest[:16]}\n", end="", flush=True)
    time.sleep(float(sys.argv[1]))
# ENVIRONMENT/lib/pythonX.Y/site-packages/torch/__init__.py
print(f"torch runs in {Path(torch.__file__).parents[4]}/bin", flush=True)
dist.barrier()
dist.destroy_process_group()
