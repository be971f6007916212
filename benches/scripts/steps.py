"""A DDP training whose steps take 50 ms, as if on a GPU. It prints each loss and times its loop."""

import os
import time

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(256, 256))
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
started = time.monotonic()
for step in range(int(os.environ["STEPS"])):
    time.sleep(0.05)
    optimizer.zero_grad()
    loss = model(torch.randn(8, 256)).square().mean()
    loss.backward()
    optimizer.step()
    print(f"step={step} loss={loss.item():.4f}", flush=True)
if dist.get_rank() == 0:
    with open("result", "w") as file:
        file.write(f"{time.monotonic() - started} {torch.__file__}")
dist.barrier()
dist.destroy_process_group()
