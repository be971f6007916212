"""Keeps two DeepSpeed jobs under mpirun from using the same port of a node.

DeepSpeed derives torch's variables from MPI unless all of them are set, and gives every job port
29500. Rank 0 replaces that port if it is taken. It sends the new one in DeepSpeed's own broadcast
of its address: a further broadcast would block ranks that do not run this code.
"""

from __future__ import annotations

import functools
import os
import socket
from contextlib import ExitStack, suppress

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

DEFAULT_PORT = 29500

# The sockets that keep the ports of this process from other jobs.
_reservations: dict[int, ExitStack] = {}


def _reserve(port: int) -> int:
    """Reserves a port, or any port for 0. Raises `OSError` if it is taken."""
    if port in _reservations:
        return port
    with ExitStack() as sockets:
        # It does not listen, so torch can still bind the port.
        holder = sockets.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("", port))
        port = int(holder.getsockname()[1])
        # So could another job, until torch listens.
        lock = sockets.enter_context(socket.socket(socket.AF_UNIX))
        lock.bind(f"\0muster-port-{port}")
        _reservations[port] = sockets.pop_all()
    return port


def _choose_port() -> int:
    for port in (os.environ.get("MASTER_PORT", ""), DEFAULT_PORT):
        with suppress(OSError, OverflowError, ValueError):
            return _reserve(int(port))
    return _reserve(0)


class _World:
    """Stands in for `MPI.COMM_WORLD`, and adds the port to the broadcast of the address."""

    def __init__(self, world: Any) -> None:
        self._world = world
        self.port = DEFAULT_PORT

    def __getattr__(self, name: str) -> Any:
        return getattr(self._world, name)

    def bcast(self, address: Any, root: int = 0) -> Any:
        port = _choose_port() if self._world.Get_rank() == root else DEFAULT_PORT
        sent = address if port == DEFAULT_PORT else (address, port)
        received = self._world.bcast(sent, root=root)
        if isinstance(received, tuple):
            received, self.port = received
        return received


def attach(comm: Any) -> None:
    discover = comm.mpi_discovery

    @functools.wraps(discover)
    def mpi_discovery(distributed_port: int = DEFAULT_PORT, *args: Any, **kwargs: Any) -> None:
        if distributed_port != DEFAULT_PORT:
            discover(distributed_port, *args, **kwargs)
            return

        mpi = __import__("mpi4py.MPI", fromlist=[""])
        original = mpi.COMM_WORLD
        world = _World(original)
        vars(mpi)["COMM_WORLD"] = world
        try:
            discover(distributed_port, *args, **kwargs)
        finally:
            vars(mpi)["COMM_WORLD"] = original
        os.environ["MASTER_PORT"] = str(world.port)

    comm.mpi_discovery = mpi_discovery
