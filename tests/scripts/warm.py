"""Reports what a program can observe of how Python was started. The argument selects the case."""

import atexit
import os
import random
import resource
import signal
import sys
import sysconfig
import time
from pathlib import Path
from typing import Optional


class Model:
    def forward(self) -> None: ...


# This makes the cache of a preloaded module (typing) refer to this module's globals.
MaybeModel = Optional[Model]  # noqa: UP045


def look() -> None:
    import zoneinfo

    shell = Path("/proc", os.environ["SHELL_PID"])
    is_in_groups = Path("/proc/self/cgroup").read_text() == (shell / "cgroup").read_text()
    seen = {
        "isolated": is_in_groups
        and (shell / "ns/mnt").samefile("/proc/self/ns/mnt")
        and Path("/tmp/own").exists(),
        "main": (__name__, __file__, sys.argv, sys.stdin.read(), os.getcwd()),
        "python": (sys.executable, sys.prefix, sys.path, os.environ["PATH"], sys.stdout.encoding),
        "paths": sysconfig.get_paths(),
        "limits": (os.umask(0), resource.getrlimit(resource.RLIMIT_NOFILE)),
        "files": sorted(os.listdir("/proc/self/fd")),
        "signals": [signal.getsignal(number) for number in range(1, 32)],
        "variables": (sorted(os.environ), zoneinfo.TZPATH),
    }
    print(str(seen).replace(os.environ["MUSTER_JOB_UID"], "UID"))


def stay() -> None:
    parent, watcher = os.getpid(), os.getppid()
    client = Path(f"/proc/{watcher}/comm").read_text().strip().removeprefix("warm:")
    if os.fork():
        signal.pause()
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    print("pids", client, watcher, parent, os.getpid(), flush=True)
    signal.sigwait([signal.SIGTERM])
    # Simulate a slow checkpoint.
    time.sleep(1)
    print("saved after its parent ended")


def meet() -> None:
    before = "torch" in sys.modules
    import numpy
    import torch
    import torch.distributed as dist

    dist.init_process_group("gloo")
    drawn: list[list[float]] = [[], []]
    dist.all_gather_object(drawn, [random.random(), numpy.random.rand(), torch.rand(1).item()])
    print(f"imported before: {before}, different numbers: {len({*drawn[0], *drawn[1]})}")
    dist.destroy_process_group()


print(f"warm={'wave' in sys.modules}", flush=True)
if sys.argv[1] == "exit":
    unclosed = open("unclosed", "w")  # noqa: SIM115
    unclosed.write("was flushed\n")
    atexit.register(print, "at exit")
    sys.exit(7)
elif sys.argv[1] == "raise":
    raise ValueError("on purpose")
elif sys.argv[1] == "segv":
    os.kill(os.getpid(), signal.SIGSEGV)
elif sys.argv[1] == "memory":
    print(len(b"x" * (600 << 20)))
else:
    {"look": look, "stay": stay, "torch": meet}[sys.argv[1]]()
