"""One replica group of a torchft training. Kill it: the others go on, and it catches up."""

import argparse
import os

import torch
import torchft

parser = argparse.ArgumentParser()
parser.add_argument("--steps", type=int, default=100_000)
parser.add_argument("--print-every", type=int, default=100)
args = parser.parse_args()

net = torch.nn.Sequential(torch.nn.Linear(16, 64), torch.nn.Tanh(), torch.nn.Linear(64, 1))
adam = torch.optim.Adam(net.parameters())


def save() -> dict[str, dict]:
    return {"model": net.state_dict(), "optimizer": adam.state_dict()}


def load(state: dict[str, dict]) -> None:
    net.load_state_dict(state["model"])
    adam.load_state_dict(state["optimizer"])


manager = torchft.Manager(
    pg=torchft.ProcessGroupGloo(),
    state_dict=save,
    load_state_dict=load,
    min_replica_size=1,
    replica_id=os.environ["MUSTER_JOB"],
)
optimizer = torchft.Optimizer(manager, adam)
print(f"pid {os.getpid()}")
torch.seed()

while manager.current_step() < args.steps:
    optimizer.zero_grad()  # asks for the quorum
    inputs = torch.randn(64, 16)
    loss = torch.nn.functional.mse_loss(net(inputs), inputs.sin().sum(1, keepdim=True))
    loss.backward()
    # Not torchft.DistributedDataParallel: in 0.2.0 it raises when gloo loses a peer.
    for parameter in net.parameters():
        manager.allreduce(parameter.grad).wait()
    optimizer.step()  # does nothing if an all-reduce has failed
    step, groups = manager.current_step(), manager.num_participants()
    if step % args.print_every == 0:
        weights = sum(one.sum().item() for one in net.parameters())
        print(f"step {step}: groups {groups}, weights {weights:.6f}, loss {loss.item():.4f}")

manager.shutdown()
