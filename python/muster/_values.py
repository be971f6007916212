"""Reports the values of steps on a connection of their own, which needs no `init`."""

from __future__ import annotations

import functools
import os
import sys

from ._connection import Connection, Error
from ._ranks import is_first_in_replica

# A message to the shim has at most 64 KiB, and a character takes up to six bytes in JSON.
_MAX_BATCH_CHARS = 10_000
# This is above the limit of the shim, which warns about a name that is too long.
_MAX_NAME_CHARS = 400
_has_failed = False


def split(values: dict[str, str]) -> list[dict[str, str]]:
    """Divides values into batches that each fit into one message."""
    batches: list[dict[str, str]] = []
    room = 0
    for name, value in values.items():
        short_name = name[:_MAX_NAME_CHARS]
        size = len(short_name) + len(value) + 2
        if size > room:
            batches.append({})
            room = _MAX_BATCH_CHARS
        batches[-1][short_name] = value
        room -= size
    return batches


def report(step: int, values: dict[str, str]) -> None:
    """Sends values from the first process of a replica. A failure never stops the training."""
    global _has_failed
    path = os.environ.get("MUSTER_SOCKET")
    if path is None or _has_failed or not is_first_in_replica():
        return
    try:
        _connect(path, os.getpid()).call({"step": step, "values": values})
    except (Error, OSError) as error:
        _has_failed = True
        sys.stderr.write(f"muster: values from step {step} on are not recorded: {error}\n")


@functools.lru_cache(maxsize=1)
def _connect(path: str, _process: int) -> Connection:
    """The process is part of the cache's key, because a fork closes the connection."""
    connection = Connection(path)
    connection.send({"values": {}})
    return connection
