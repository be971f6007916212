"""A DDP training whose steps take 50 ms, as if on a GPU. Each rank tells of its first step."""

import os
import time

import torch
import torch.distributed as dist

import muster

# A worker from the fork server, which is the default of Python 3.14, would run this file again.
torch.multiprocessing.set_start_method("fork")
dist.init_process_group("gloo")
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(256, 256))
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
resume = muster.init(every=2)
if resume:
    model.load_state_dict(torch.load(resume.path("model.pt")))
workers = int(os.environ["LOADER_WORKERS"])
batches = iter(torch.utils.data.DataLoader(range(10**9), batch_size=8, num_workers=workers))
first = resume.step + 1 if resume else 1
for step in range(first, 10**9):
    next(batches)
    time.sleep(0.05)
    optimizer.zero_grad()
    model(torch.randn(8, 256)).square().mean().backward()
    optimizer.step()
    muster.step(step)
    if step == first:
        with open("stepped", "a") as file:
            file.write(f"{os.getpid()} {torch.__file__}\n")
    if muster.should_save():
        with muster.checkpoint(step) as ckpt:
            if dist.get_rank() == 0:
                torch.save(model.state_dict(), ckpt.path("model.pt"))
