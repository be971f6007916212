"""A training whose state is a sum, so that a wrong resumption shows in its result.

It saves every ten steps up to step 30. After step 35 it fails if the file `bug` exists, and takes
further steps without progress while the file `stall` exists.
"""

import os
import time

import muster

rank = int(os.environ["RANK"])
resume = muster.init()
step = resume.step if resume else 0
count, total = map(int, resume.path("state").read_text().split()) if resume else (0, 0)
print(f"rank {rank} pid {os.getpid()} starts after {count}.", flush=True)
while count < 40:
    step += 1
    if count == 35 and os.path.exists("bug"):
        raise KeyError("a typing error")
    if count == 35 and os.path.exists("stall"):
        time.sleep(0.05)
    else:
        count += 1
        total += count
    muster.step(step)
    if step in (10, 20, 30) or muster.should_save():
        with muster.checkpoint(step) as checkpoint:
            if rank == 0:
                checkpoint.path("state").write_text(f"{count} {total}")
        print(f"rank {rank} saved {count}.", flush=True)
print(f"rank {rank} total {total}", flush=True)
