"""The fork server of an environment (docs/adr/0024-warm-starts.md).

    python muster-warm serve MODULE...    takes requests at the socket that is its standard input
    python muster-warm import MODULE...   imports the modules, and forks for each request

Modules read environment variables when they are imported, so the server keeps one importer for
each set of values.
"""

from __future__ import annotations

import atexit
import gc
import importlib
import importlib.util
import os
import select
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import suppress
from typing import Any

import _warm_process
from _warm_messages import receive, send, try_send

IDLE_TIMEOUT_SECONDS = 300
REQUEST_TIMEOUT_SECONDS = 10
IMPORT_TIMEOUT_SECONDS = 120
MAX_IMPORTERS = 8
# Variables that Python and compiled libraries read on loading, bypassing os.environ.
NATIVE_PREFIXES = (
    "PYTHON", "LD_", "LANG", "LC_", "TZ", "MALLOC_", "GLIBC_", "OMP_", "GOMP_", "KMP_", "MKL_",
    "OPENBLAS_", "NPY_", "TORCH_", "PYTORCH_", "ATEN_", "DNNL_", "ONEDNN_", "TF_", "XLA_", "GRPC_",
    "ARROW_", "OPENSSL_",
)  # fmt: skip
# These name folders of one replica. Each fork sets them anew, so they need no separate importer.
REPLICA_VARIABLES = {"PATH", "PYTHONPATH", "VIRTUAL_ENV"}


class Importer:
    """A process that has imported the modules."""

    def __init__(self, variables: dict[str, str]) -> None:
        self.variables_read: set[str] = set()
        self.last_used = time.monotonic()
        self.connection, child_end = socket.socketpair()
        self.connection.settimeout(IMPORT_TIMEOUT_SECONDS)
        with child_end:
            command = [sys.executable, sys.argv[0], "import", *sys.argv[2:]]
            # Sockets make Python set up unseekable streams, as it does for a replica's pipes.
            streams: dict[str, Any] = dict.fromkeys(["stdin", "stdout", "stderr"], child_end)
            self.process = subprocess.Popen(
                command, env=self.relevant_variables(variables), **streams
            )
        try:
            send(self.connection, variables)
            reply = receive(self.connection, [])
            self.variables_read, self.error = set(reply["read"]), reply["trouble"]
        except (OSError, ValueError) as error:
            self.error = f"the modules were not imported: {error}"
        if self.error:
            self.stop()
        self.variables = self.relevant_variables(variables)

    def relevant_variables(self, variables: dict[str, str]) -> dict[str, str]:
        names = variables.keys() - REPLICA_VARIABLES
        return {
            name: variables[name]
            for name in names
            if name in self.variables_read or name.startswith(NATIVE_PREFIXES)
        }

    def stop(self) -> None:
        self.connection.close()
        self.process.kill()
        self.process.wait()


def serve() -> None:
    listener = socket.socket(fileno=0)
    poller = select.poll()
    poller.register(listener, select.POLLIN)
    # When the agent exits, poll reports an error on this pipe.
    poller.register(1, 0)
    importers: list[Importer] = []
    while poller.poll(IDLE_TIMEOUT_SECONDS * 1000) == [(0, select.POLLIN)]:
        for candidate in importers[:]:
            if time.monotonic() - candidate.last_used > IDLE_TIMEOUT_SECONDS or (
                not candidate.error and candidate.process.poll() is not None
            ):
                candidate.stop()
                importers.remove(candidate)
        fds: list[int] = []
        # A client that gets no reply starts cold.
        with listener.accept()[0] as client, suppress(OSError, ValueError):
            client.settimeout(REQUEST_TIMEOUT_SECONDS)
            request = receive(client, fds)
            client.settimeout(None)
            error = dispatch(request, [client.fileno(), *fds], importers)
            if error:
                try_send(client, {"cold": error})
        for fd in fds:
            os.close(fd)


def dispatch(request: Any, fds: list[int], importers: list[Importer]) -> str:
    """Passes a request to the matching importer. Returns why that failed, or an empty string."""
    variables = request["variables"]
    importer = next(
        (
            candidate
            for candidate in importers
            if candidate.relevant_variables(variables) == candidate.variables
        ),
        None,
    )
    if importer is None:
        if len(importers) == MAX_IMPORTERS:
            last = importers[-1]
            names = {
                name
                for name, _ in last.relevant_variables(variables).items() ^ last.variables.items()
            }
            return f"the modules read variables that keep changing: {', '.join(sorted(names)[:5])}"
        importer = Importer(variables)
        importers.append(importer)
    if not importer.error:
        importer.last_used = time.monotonic()
        try:
            send(importer.connection, request, fds)
            receive(importer.connection, [])
        except OSError:
            importer.stop()
            raise
    return str(importer.error)


def import_all(variables_read: set[str]) -> str:
    """Imports the installed modules, and records the variables that they read.

    Returns why forks would not work, or an empty string.
    """
    environ_type: Any = type(os.environ)
    original_getitem = environ_type.__getitem__

    def recording_getitem(variables: Any, name: str) -> Any:
        variables_read.add(os.fsdecode(name))
        return original_getitem(variables, name)

    environ_type.__getitem__ = recording_getitem
    try:
        for name in sys.argv[2:]:
            if importlib.util.find_spec(name.partition(".")[0]) and importlib.util.find_spec(name):
                importlib.import_module(name)
    except Exception as error:
        return f"import {name}: {error!r}"
    finally:
        environ_type.__getitem__ = original_getitem
    if threading.active_count() > 1:
        return "the modules start threads, which a fork would lack"
    if any(
        os.path.realpath(file).startswith("/dev/nvidia") for file in os.scandir("/proc/self/fd")
    ):
        return "the modules open GPUs, which a fork cannot use"
    return ""


def fork_for_requests() -> list[str]:
    """Forks for each request. Returns only in a fork, with the arguments for its interpreter."""
    connection = socket.socket(fileno=os.dup(0))
    with open(os.devnull, "r+b") as devnull:
        for fd in range(3):
            os.dup2(devnull.fileno(), fd)
    del sys.path[0]
    os.chdir("/")
    variables = receive(connection, [])
    os.environ.update(variables)
    variables_read: set[str] = set()
    error = import_all(variables_read)
    variables_set = dict(os.environ.items() - variables.items())
    imported = {name.partition(".")[0] for name in sys.modules} - {"__main__"}
    sys.stdout.flush()
    sys.stderr.flush()
    # Otherwise the garbage collector would touch, and so copy, every page in every fork.
    gc.freeze()
    # Frozen objects would keep the program's objects alive at exit, and its files unflushed.
    atexit.register(gc.unfreeze)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    send(connection, {"read": list(variables_read), "trouble": error})
    while True:
        fds: list[int] = []
        request = receive(connection, fds)
        if os.fork() == 0:
            connection.close()
            request["variables"].update(variables_set)
            _warm_process.start(request, fds, imported)
            return list(request["arguments"])
        for fd in fds:
            os.close(fd)
        send(connection, None)


if sys.argv[1] == "serve":
    serve()
else:
    _warm_process.run(fork_for_requests())
