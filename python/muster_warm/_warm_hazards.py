"""Finds state that imports have left in this process and that a fork would lose or share."""

from __future__ import annotations

import os
import random
import resource
import sys
import threading
from contextlib import suppress
from typing import Any

from _warm_process import LIMITS

SHAREABLE_FILES = {"/dev/null", "/dev/urandom"}
# jemalloc, which pyarrow loads, continues without its background threads after a fork.
EXPENDABLE_THREADS = {"jemalloc_bg_thd"}


class Baseline:
    """The state of this process before the imports."""

    def __init__(self) -> None:
        self._files = open_files()
        self._limits = limits()
        self._random = random.getstate()

    def hazard(self) -> str:
        """Returns why a fork would differ from a fresh process, or an empty string."""
        if opened := open_files() - self._files - SHAREABLE_FILES:
            return f"keeps {min(opened)} open"
        if limits() != self._limits:
            return "changes resource limits"
        if random.getstate() != self._random or has_seeded_generators():
            return "seeds or uses a global random generator"
        if has_children():
            return "starts processes"
        if threading.active_count() > 1 or has_native_threads():
            return "starts threads"
        return ""


def open_files() -> set[str]:
    files = set()
    for number in os.listdir("/proc/self/fd"):
        # The descriptor of the listing is closed by now.
        with suppress(FileNotFoundError):
            files.add(os.readlink(f"/proc/self/fd/{number}"))
    return files


def limits() -> list[tuple[int, int]]:
    return [resource.getrlimit(limit) for limit in sorted(LIMITS)]


def has_seeded_generators() -> bool:
    """Whether numpy or torch got a fixed seed, which a fork would replace with a random one."""
    modules: dict[str, Any] = sys.modules
    if "torch" in modules and modules["torch"].initial_seed() < 1 << 32:
        return True
    if "numpy.random" not in modules:
        return False
    # `numpy.random.seed` discards the seed sequence.
    return modules["numpy.random"].mtrand._rand._bit_generator._seed_seq is None


def has_children() -> bool:
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def has_native_threads() -> bool:
    if native_threads():
        # Libraries that support forking, such as OpenBLAS, stop their threads before a fork.
        child = os.fork()
        if not child:
            os._exit(0)
        os.waitpid(child, 0)
    return bool(native_threads())


def native_threads() -> set[str]:
    names = set()
    for thread in set(os.listdir("/proc/self/task")) - {str(os.getpid())}:
        with suppress(OSError), open(f"/proc/self/task/{thread}/comm") as name:
            names.add(name.read().strip())
    return names - EXPENDABLE_THREADS
