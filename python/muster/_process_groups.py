"""Aborts and destroys the program's torch process groups, if it has any."""

from __future__ import annotations

import gc
import os
import sys
import threading
from contextlib import suppress
from datetime import timedelta
from typing import Any

_UNUSED_TAG = 0x6D757374
# Keeps a late abort from hitting the groups of the next generation.
_lock = threading.Lock()


def leave_aborts_to_muster() -> None:
    """Keeps NCCL's watchdog from ending a process that could survive the failure of a peer.

    torch requires this setting for `_abort_process_group`, and reads it when a group is created.
    """
    if "MUSTER_SOCKET" in os.environ:
        os.environ.setdefault("TORCH_NCCL_ASYNC_ERROR_HANDLING", "0")


def abort(destroyed: threading.Event) -> None:
    """Fails the collectives in which this process is blocked.

    This uses private APIs of torch. If they are missing, the process hangs and is restarted.
    """
    c10d = sys.modules.get("torch.distributed.distributed_c10d")
    with _lock, suppress(Exception):
        if c10d and not destroyed.is_set():
            backends = {group: c10d.get_backend_config(group) for group in c10d._world.pg_map}
            for group, backend in backends.items():
                if "gloo" in backend:
                    _abort_gloo(group)
            if any("nccl" in backend for backend in backends.values()):
                c10d._abort_process_group()


def _abort_gloo(group: Any) -> None:
    """Gloo has no abort, but closes all connections when a receive from a live peer times out."""
    buffer = sys.modules["torch"].empty(1, device="cpu")
    for peer in set(range(group.size())) - {group.rank()}:
        with suppress(RuntimeError):
            group.recv([buffer], peer, _UNUSED_TAG).wait(timedelta(milliseconds=1))


def destroy(destroyed: threading.Event) -> None:
    """Destroys all groups, so that the next generation can create its own."""
    abort(destroyed)
    with _lock:
        destroyed.set()
    c10d = sys.modules.get("torch.distributed.distributed_c10d")
    if c10d and c10d.is_initialized():
        c10d.destroy_process_group()
    # The old model holds on to its group, and to memory that the next model needs.
    gc.collect()
