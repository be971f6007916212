"""Finds out how much memory a copy of the training's state may take."""

from __future__ import annotations

import os
import resource
from collections.abc import Iterator
from pathlib import Path

_CGROUPS = Path("/sys/fs/cgroup")
# For each version of control groups: the files with limits, and what the kernel cannot reclaim.
_V1 = (["memory.limit_in_bytes"], "memory.usage_in_bytes", "total_")
_V2 = (["memory.max", "memory.high"], "memory.current", "")


def room_for_copy(held: int) -> int:
    """Returns half of what stays free when this process is at its peak again.

    The other half is for other processes and for growth. `held` is the size of an earlier copy that
    the kernel may reclaim. Raises `OSError` or `LookupError` if the facts cannot be read.
    """
    own = _numbers(Path("/proc/self/status"))
    free = [_numbers(Path("/proc/meminfo"))["MemAvailable"], *_free_in_groups()]
    for limit, used in [(resource.RLIMIT_AS, "VmSize"), (resource.RLIMIT_DATA, "VmData")]:
        if (allowed := resource.getrlimit(limit)[0]) != resource.RLIM_INFINITY:
            free.append(allowed - own[used] + held)
    # Without control groups, Slurm may enforce this limit by watching the processes.
    if megabytes := _megabytes_in_slurm_job():
        ranks = int(os.environ.get("LOCAL_WORLD_SIZE", "1"))
        free.append((megabytes << 20) - ranks * (own["VmRSS"] - held))
    return (min(free) - (own["VmHWM"] - own["VmRSS"])) // 2


def _megabytes_in_slurm_job() -> int:
    per_node, per_cpu, cpus = (
        int(os.environ.get(f"SLURM_{name}", "0"))
        for name in ("MEM_PER_NODE", "MEM_PER_CPU", "CPUS_ON_NODE")
    )
    return per_node or per_cpu * cpus


def _free_in_groups() -> Iterator[int]:
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers and "memory" not in controllers.split(","):
            continue
        root = _CGROUPS / "memory" if controllers else _CGROUPS
        limits, usage, prefix = _V1 if controllers else _V2
        # A container may have its own group at the root.
        for group in (root / it for it in [Path(path[1:]), *Path(path[1:]).parents]):
            texts = [(group / it).read_text().strip() for it in limits if (group / it).exists()]
            if allowed := [int(text) for text in texts if text != "max"]:
                counts = _numbers(group / "memory.stat")
                cached = counts[f"{prefix}inactive_file"] + counts[f"{prefix}active_file"]
                yield min(allowed) - int((group / usage).read_text()) + cached


def _numbers(path: Path) -> dict[str, int]:
    """Reads lines such as `VmRSS: 12 kB` and `active_file 4096`. Sizes are returned in bytes."""
    numbers = {}
    for line in path.read_text(errors="replace").splitlines():
        name, *values = line.split()
        if values and values[0].isdecimal():
            numbers[name.rstrip(":")] = int(values[0]) * (1024 if values[-1] == "kB" else 1)
    return numbers
