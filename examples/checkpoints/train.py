"""A DDP training that goes on from its latest checkpoint, whatever is killed.

muster run --nproc-per-node 2 -- python train.py
kill -9 PID    # each rank prints its own
"""

import argparse
import os

import torch
import torch.distributed as dist

import muster

parser = argparse.ArgumentParser()
parser.add_argument("--steps", type=int, default=100_000)
parser.add_argument("--save-every", type=int, default=500)
parser.add_argument("--print-every", type=int, default=100)
args = parser.parse_args()

dist.init_process_group("gloo")
rank, world = dist.get_rank(), dist.get_world_size()
torch.manual_seed(0)
net = torch.nn.Sequential(torch.nn.Linear(16, 64), torch.nn.Tanh(), torch.nn.Linear(64, 1))
model = torch.nn.parallel.DistributedDataParallel(net)
optimizer = torch.optim.Adam(model.parameters())

resume = muster.init(hang_after=60)
if resume:
    # DDP changes the order of its sums after its first backward pass. Make that pass now, so that
    # three or more ranks round as they did before the restart.
    model(torch.zeros(1, 16)).sum().backward()
    state = torch.load(resume.path("state.pt"))
    net.load_state_dict(state["model"])
    optimizer.load_state_dict(state["optimizer"])
first = resume.step + 1 if resume else 1
print(f"rank {rank} (pid {os.getpid()}) starts at step {first}")

for step in range(first, args.steps + 1):
    # The batch follows from the step, so that a restart changes nothing in the result.
    inputs = torch.randn(64, 16, generator=torch.Generator().manual_seed(step * world + rank))
    loss = torch.nn.functional.mse_loss(model(inputs), inputs.sin().sum(1, keepdim=True))
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    muster.step(step, loss=loss.item())
    if rank == 0 and step % args.print_every == 0:
        print(f"step {step}: loss {loss.item():.6f}")
    if step % args.save_every == 0 or muster.should_save():
        with muster.checkpoint(step) as ckpt:
            if rank == 0:
                state = {"model": net.state_dict(), "optimizer": optimizer.state_dict()}
                torch.save(state, ckpt.path("state.pt"))
    if muster.should_stop():
        break

dist.destroy_process_group()
