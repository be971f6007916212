"""The last job of `muster doctor --gpu-test`, which compares the GPUs with their simulation.

It trains with forked workers, checks the rules on which Muster's observation of a training relies,
and then deadlocks. Like most programs, it does not import Muster.
"""

from __future__ import annotations

import gc
import json
import os
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader

RANK = int(os.environ["RANK"])
RANKS = int(os.environ["WORLD_SIZE"])
DEVICE = int(os.environ["LOCAL_RANK"])
# A kernel of this many cycles takes between half a second and a second.
LONG_KERNEL_CYCLES = 10**9
LATE_RANK_SECONDS = 4
MIN_BUSY_SHARE = 0.02
FORK_TIMEOUT_SECONDS = 10


def record(kind: str, **fields: object) -> None:
    text = json.dumps({"kind": kind, "rank": RANK, **fields})
    os.write(1, f"gpu-test record: {text}\n".encode())


def occupy_gpu() -> Any:
    """Starts a long kernel, and returns an event for its end."""
    torch.cuda._sleep(LONG_KERNEL_CYCLES)
    return torch.cuda.current_stream().record_event()


def launch_returns_at_once() -> bool:
    return not occupy_gpu().query()


def pinned_copy_returns_at_once() -> bool:
    value = torch.ones(3, device="cuda")
    copy = torch.zeros(3).pin_memory()
    kernel = occupy_gpu()
    copy.copy_(value, non_blocking=True)
    return not kernel.query()


def pageable_copy_waits() -> bool:
    value = torch.ones(3, device="cuda")
    kernel = occupy_gpu()
    torch.zeros(3).copy_(value, non_blocking=True)
    return bool(kernel.query())


def waiting_uses_cpu_time() -> bool:
    occupy_gpu()
    started, used = time.monotonic(), time.thread_time()
    torch.cuda.synchronize()
    return time.thread_time() - used >= MIN_BUSY_SHARE * (time.monotonic() - started)


def collective_returns_at_once() -> bool:
    value = torch.ones(1, device="cuda")
    dist.all_reduce(value)
    value.item()
    time.sleep(LATE_RANK_SECONDS * RANK)
    started = time.monotonic()
    dist.all_reduce(value)
    returned = time.monotonic() - started
    value.item()
    return RANK > 0 or returned < LATE_RANK_SECONDS / 2 < time.monotonic() - started


def fork_cannot_use_cuda() -> bool:
    event = torch.cuda.current_stream().record_event()
    child = os.fork()
    if child == 0:
        signal.alarm(FORK_TIMEOUT_SECONDS)
        try:
            event.query()
        except RuntimeError:
            os._exit(0)
        finally:
            os._exit(1)
    return os.waitpid(child, 0)[1] == 0


def holds_device_file() -> bool:
    for link in Path("/proc/self/fd").iterdir():
        # The descriptor may have been closed since it was listed.
        with suppress(OSError):
            if os.readlink(link) == "/dev/nvidiactl":
                return True
    return False


def has_one_context() -> bool:
    devices = range(torch.cuda.device_count())
    return [device for device in devices if torch._C._cuda_hasPrimaryContext(device)] == [DEVICE]


CHECKS: dict[str, Callable[[], bool]] = {
    "contexts": has_one_context,
    "device-file": holds_device_file,
    "launch": launch_returns_at_once,
    "pinned-copy": pinned_copy_returns_at_once,
    "pageable-copy": pageable_copy_waits,
    "waiting": waiting_uses_cpu_time,
    "fork": fork_cannot_use_cuda,
}


def collect_garbage(_worker: int) -> None:
    """Frees what a worker has inherited, which is fatal if that calls CUDA."""
    gc.collect()


def train_with_workers(model: Any, optimizer: Any) -> None:
    rows: Any = torch.randn(32, 8)
    loader = DataLoader(
        rows,
        batch_size=8,
        num_workers=2,
        pin_memory=True,
        worker_init_fn=collect_garbage,
        multiprocessing_context="fork",
    )
    for _ in range(4):
        for inputs in loader:
            optimizer.zero_grad()
            model(inputs.cuda(non_blocking=True)).square().mean().backward()
            optimizer.step()


def deadlock(model: Any) -> None:
    """Each rank waits in another group. The command finds the two lines by their comments."""
    # Within one group, NCCL may complete a collective although its sizes do not match.
    other = dist.new_group()
    connected = torch.ones(1, device="cuda")
    dist.all_reduce(connected, group=other)
    connected.item()

    loss = model(torch.randn(8, 8, device="cuda")).square().mean()
    if RANK == 0:
        dist.all_reduce(loss.detach(), group=other)  # rank 0 waits here
    else:
        loss.backward()  # rank 1 waits here
    loss.item()


def main() -> None:
    torch.manual_seed(RANK)
    torch.cuda.set_device(DEVICE)
    dist.init_process_group("nccl")
    model = DistributedDataParallel(torch.nn.Linear(8, 1).cuda())
    record("connected")
    train_with_workers(model, torch.optim.SGD(model.parameters(), lr=0.01))
    record("checked", check="workers", holds=True)

    for name, check in CHECKS.items():
        torch.cuda.synchronize()
        record("checked", check=name, holds=check())
    if RANKS > 1:
        record("checked", check="collective", holds=collective_returns_at_once())
        record("waiting")
        deadlock(model)
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
