"""Leaves the process groups of torch, if the program has any."""

from __future__ import annotations

import gc
import sys
import threading
from contextlib import suppress

# An abort that comes late must not meet the groups of the next generation.
_lock = threading.Lock()


def abort(left: threading.Event) -> None:
    """Makes a collective of NCCL fail that waits for a lost peer. Those of gloo fail anyway."""
    c10d = sys.modules.get("torch.distributed.distributed_c10d")
    # Private, and only there from torch 2.6 on. Without it, a process that hangs is started anew.
    with _lock, suppress(Exception):
        if c10d and not left.is_set() and "nccl" in c10d.get_backend_config():
            c10d._abort_process_group()


def destroy(left: threading.Event) -> None:
    """Closes their connections, which also wakes the peers that wait for this process."""
    abort(left)
    with _lock:
        left.set()
    c10d = sys.modules.get("torch.distributed.distributed_c10d")
    if c10d and c10d.is_initialized():
        c10d.destroy_process_group()
    # A model holds on to its group, and to the memory that the next one needs.
    gc.collect()
