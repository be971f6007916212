"""The training of recovery.py without the muster module, and so without checkpoints."""

import itertools
import os
import time

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(256, 256))
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
for step in itertools.count():
    time.sleep(0.05)
    optimizer.zero_grad()
    model(torch.randn(8, 256)).square().mean().backward()
    optimizer.step()
    if step == 0:
        with open("stepped", "a") as file:
            file.write(f"{os.getpid()} {torch.__file__}\n")
