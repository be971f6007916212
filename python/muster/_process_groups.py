"""Leaves the process groups of torch, if the program has any."""

from __future__ import annotations

import gc
import sys
import threading
from contextlib import suppress
from datetime import timedelta
from typing import Any

_UNUSED_TAG = 0x6D757374
# An abort that comes late must not meet the groups of the next generation.
_lock = threading.Lock()


def abort(left: threading.Event) -> None:
    """Makes the collectives fail in which this process waits.

    This uses private parts of torch. Where they are missing, a process that hangs is started anew.
    """
    c10d = sys.modules.get("torch.distributed.distributed_c10d")
    with _lock, suppress(Exception):
        if c10d and not left.is_set():
            backends = {group: c10d.get_backend_config(group) for group in c10d._world.pg_map}
            for group, backend in backends.items():
                if "gloo" in backend:
                    _abort_gloo(group)
            if any("nccl" in backend for backend in backends.values()):
                c10d._abort_process_group()


def _abort_gloo(group: Any) -> None:
    """It has no abort, but closes all its connections when a wait for a live one times out."""
    nothing = sys.modules["torch"].empty(1, device="cpu")
    for peer in set(range(group.size())) - {group.rank()}:
        with suppress(RuntimeError):
            group.recv([nothing], peer, _UNUSED_TAG).wait(timedelta(milliseconds=1))


def destroy(left: threading.Event) -> None:
    """Makes room for those of the next generation."""
    abort(left)
    with _lock:
        left.set()
    c10d = sys.modules.get("torch.distributed.distributed_c10d")
    if c10d and c10d.is_initialized():
        c10d.destroy_process_group()
    # A model holds on to its group, and to the memory that the next one needs.
    gc.collect()
