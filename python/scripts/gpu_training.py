"""The training of `muster doctor --gpu-test`: gpu_training.py nccl|gloo [KILL_FILE].

With KILL_FILE, the first generation waits some steps after its checkpoint until that file exists,
and its last rank is then killed. The command reads the records that the ranks print.
"""

from __future__ import annotations

import datetime
import hashlib
import json
import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

import torch
import torch._dynamo
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

import muster

RECORD_PREFIX = "gpu-test record: "
CHECKPOINT_STEP = 10
KILL_STEP = 15
LAST_STEP = 30
WIDTH = 256
ALL_REDUCE_ELEMENTS = 1 << 22
COLLECTIVE_TIMEOUT = datetime.timedelta(minutes=5)

RANK = int(os.environ["RANK"])
RANKS = int(os.environ["WORLD_SIZE"])
IS_FIRST_START = os.environ["MUSTER_ATTEMPT"] == os.environ["MUSTER_GENERATION"] == "1"
KILL_TIME_FILE = Path(f"kill-time-{RANK}")


def record(kind: str, **fields: object) -> None:
    text = json.dumps({"kind": kind, "rank": RANK, **fields})
    os.write(1, f"{RECORD_PREFIX}{text}\n".encode())


def is_older_than_kill() -> bool:
    """Whether this process existed before the kill, which only that of a standby can."""
    if not KILL_TIME_FILE.exists():
        return False
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    # The kernel rounds the start down to a tick.
    started = (int(fields[19]) + 1) / os.sysconf("SC_CLK_TCK")
    return started < float(KILL_TIME_FILE.read_text())


def try_cards() -> dict[str, int]:
    """Counts the device files of cards that this process may open, and those that it may not."""
    counts = {"openCards": 0, "closedCards": 0}
    for path in Path("/dev").glob("nvidia[0-9]*"):
        try:
            os.close(os.open(path, os.O_RDONLY))
        except PermissionError:
            counts["closedCards"] += 1
            continue
        except OSError:
            # The request has reached the driver.
            pass
        counts["openCards"] += 1
    return counts


def choose_device(backend: str) -> Any:
    if backend == "gloo":
        return torch.device("cpu")

    device = torch.device("cuda", int(os.environ["LOCAL_RANK"]))
    torch.cuda.set_device(device)
    driver = Path("/proc/driver/nvidia/version")
    record(
        "device",
        model=torch.cuda.get_device_name(device),
        cuda=torch.version.cuda or f"ROCm {torch.version.hip}",
        nccl=".".join(map(str, torch.cuda.nccl.version())),
        driver=driver.read_text().partition("\n")[0] if driver.exists() else None,
    )
    return device


def check_all_reduce(device: Any) -> None:
    values = torch.arange(ALL_REDUCE_ELEMENTS, dtype=torch.int32, device=device)
    sums = values * (RANK + 1)
    dist.all_reduce(sums)
    if not torch.equal(sums, values * sum(range(1, RANKS + 1))):
        raise RuntimeError("the all-reduce has returned wrong sums")


def wait_for_kill(kill_file: Path, device: Any) -> None:
    """Never returns. The other rank is inside an all-reduce when its peer dies."""
    record("waiting")
    votes = torch.zeros(1, device=device)
    while votes.item() == 0:
        time.sleep(0.1)
        votes.fill_(int(kill_file.exists()))
        dist.all_reduce(votes)

    KILL_TIME_FILE.write_text(str(time.clock_gettime(time.CLOCK_BOOTTIME)))
    dist.all_reduce(votes)
    votes.item()
    if RANK == RANKS - 1:
        record("killed", step=KILL_STEP, checkpoint=CHECKPOINT_STEP, time=time.time())
        os.kill(os.getpid(), signal.SIGKILL)
    while True:
        dist.all_reduce(votes)
        votes.item()


def digest(model: Any) -> str:
    weights = torch.cat([parameter.detach().flatten() for parameter in model.parameters()]).cpu()
    if not torch.isfinite(weights).all():
        raise RuntimeError("the weights are not finite")
    return hashlib.sha256(bytes(weights.view(torch.uint8).tolist())).hexdigest()


def train(device: Any, kill_file: Path | None) -> None:
    torch.manual_seed(0)
    layers = [torch.nn.Linear(WIDTH, WIDTH), torch.nn.Tanh(), torch.nn.Linear(WIDTH, WIDTH)]
    model = torch.nn.Sequential(*layers).to(device)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)

    # Each rank has its own copy, because the nodes need not share a disk.
    shard = f"state-{RANK}.pt"
    resume = muster.init()
    if resume:
        state = torch.load(resume.path(shard), map_location="cpu")
        model.load_state_dict(state["model"])
        optimizer.load_state_dict(state["optimizer"])
        record("resumed", step=resume.step, time=time.time())

    parallel = DistributedDataParallel(model)
    for step in range(resume.step + 1 if resume else 1, LAST_STEP + 1):
        generator = torch.Generator().manual_seed(step * RANKS + RANK)
        batch = torch.randn(64, WIDTH, generator=generator).to(device)
        loss = torch.nn.functional.mse_loss(parallel(batch), batch.flip(1))
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        muster.step(step, loss=loss)

        if kill_file and step == CHECKPOINT_STEP:
            with muster.checkpoint(step) as checkpoint:
                state = {"model": model.state_dict(), "optimizer": optimizer.state_dict()}
                torch.save(state, checkpoint.path(shard))
        if kill_file and step == KILL_STEP and IS_FIRST_START:
            wait_for_kill(kill_file, device)

    record("finished", weights=digest(model))


def main() -> None:
    backend = sys.argv[1]
    kill_file = Path(sys.argv[2]) if len(sys.argv) > 2 else None
    record(
        "started",
        node=os.environ["MUSTER_NODE"],
        kernel=os.uname().release,
        torch=str(torch.__version__),
        restarted=not IS_FIRST_START,
        warm=is_older_than_kill(),
        **try_cards(),
    )

    # The weights of two runs are compared bit for bit.
    torch.use_deterministic_algorithms(True)
    torch.set_num_threads(1)
    device = choose_device(backend)
    dist.init_process_group(backend, timeout=COLLECTIVE_TIMEOUT)
    check_all_reduce(device)
    train(device, kill_file)
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
