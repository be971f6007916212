"""A DDP training whose other processes stay alive when one is killed.

muster run --nodes 3 -- python restartable.py
kill -9 PID    # each rank prints its own
"""

import os

import torch
import torch.distributed as dist

import muster


@muster.restartable
def train(data: torch.Tensor) -> None:
    dist.init_process_group("gloo")
    rank, world = dist.get_rank(), dist.get_world_size()
    torch.manual_seed(0)
    net = torch.nn.Sequential(torch.nn.Linear(16, 64), torch.nn.Tanh(), torch.nn.Linear(64, 1))
    model = torch.nn.parallel.DistributedDataParallel(net)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)

    resume = muster.init(every=float(os.environ.get("SAVE_EVERY", "5")), hang_after=60)
    if resume:
        net.load_state_dict(torch.load(resume.path("model.pt")))
    first = resume.step + 1 if resume else 1
    print(f"rank {rank} (pid {os.getpid()}) starts at step {first}")

    for step in range(first, 1_000_000):
        # Every rank takes its part of one batch, whatever the world size is.
        inputs = data[step % len(data), rank::world]
        loss = torch.nn.functional.mse_loss(model(inputs), inputs.sin().sum(1, keepdim=True))
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        muster.step(step, loss=loss.item())
        if rank == 0 and step % 100 == 0:
            print(f"step {step}: loss {loss.item():.4f}")
        if muster.should_save():
            with muster.checkpoint(step) as ckpt:
                if rank == 0:
                    torch.save(net.state_dict(), ckpt.path("model.pt"))
        if muster.should_stop():
            break
    dist.destroy_process_group()


# Loaded once in each process, however often the gang restarts.
train(torch.randn(1000, 120, 16, generator=torch.Generator().manual_seed(0)))
