"""Makes steps of 10 ms for SECONDS, and prints the CPU time of this process for each, in seconds.

The model is tiny, so that its own CPU time does not hide that of the observation.
"""

import sys
import time

import torch
import torch.distributed as dist

STEP_SECONDS = 0.01
WARM_UP_STEPS = 100

dist.init_process_group("gloo")
torch.manual_seed(0)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(16, 16))
optimizer = torch.optim.AdamW(model.parameters())
torch.manual_seed(dist.get_rank())

steps = int(float(sys.argv[1]) / STEP_SECONDS)
for step in range(-WARM_UP_STEPS, steps):
    if step == 0:
        started = time.process_time()
    optimizer.zero_grad()
    model(torch.randn(4, 16)).square().mean().backward()
    optimizer.step()
    time.sleep(STEP_SECONDS)

print(f"cpu {(time.process_time() - started) / steps}")
print(f"weights {model.module.weight.sum().item().hex()}")
dist.destroy_process_group()
