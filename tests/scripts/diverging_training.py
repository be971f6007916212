"""Usage: diverging_training.py [STEP]. The last rank's weights become NaN at STEP."""

import os
import sys

import torch

import muster

RANK, SIZE = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
FAULTY_STEP = int(sys.argv[1]) if sys.argv[1:] and RANK == SIZE - 1 else None

# Like the shards of one model, the weights of the ranks are independent.
weights = torch.nn.Parameter(torch.zeros(10_000))
optimizer = torch.optim.SGD([weights], lr=1)
resume = muster.init(keep=2)
if resume:
    weights.data = torch.load(resume.path(f"{RANK}.pt"))
    print(f"rank {RANK} continues after step {resume.step}\n", end="")

for step in range(resume.step + 1 if resume else 1, 31):
    weights.grad = -torch.ones_like(weights)
    if step == FAULTY_STEP:
        # The observer's samples miss this element, but not the first, which follows later.
        weights.grad[1] = torch.nan
    if FAULTY_STEP and step == FAULTY_STEP + 15:
        weights.grad[0] = torch.nan
    optimizer.step()
    muster.step(step)
    if step % 5 == 0:
        with muster.checkpoint(step) as checkpoint:
            torch.save(weights.data, checkpoint.path(f"{RANK}.pt"))
print(f"rank {RANK} ends with {weights.mean().item()}\n", end="")
