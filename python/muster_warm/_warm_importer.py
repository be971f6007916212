"""The importer: a process that imports modules once, and forks for each request."""

from __future__ import annotations

import atexit
import gc
import importlib
import importlib.util
import os
import posix
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import _warm_process
from _warm_messages import receive, send

IMPORT_TIMEOUT_SECONDS = 120
# Variables that Python and compiled libraries read on loading, bypassing os.environ.
NATIVE_PREFIXES = (
    "PYTHON", "LD_", "LANG", "LC_", "TZ", "MALLOC_", "GLIBC_", "OMP_", "GOMP_", "KMP_", "MKL_",
    "OPENBLAS_", "NPY_", "TORCH_", "PYTORCH_", "ATEN_", "DNNL_", "ONEDNN_", "TF_", "XLA_", "GRPC_",
    "ARROW_", "OPENSSL_", "HOME",
)  # fmt: skip
# These name folders of one replica. Each fork sets them anew, so they need no separate importer.
REPLICA_VARIABLES = {"PATH", "PYTHONPATH", "VIRTUAL_ENV"}


class Importer:
    """The server's handle on an importer."""

    def __init__(self, order: Any) -> None:
        """`order` has the variables and the modules."""
        variables = order["variables"]
        self.variables_read: set[str] = set()
        self.last_used = time.monotonic()
        self.connection, child_end = socket.socketpair()
        self.connection.settimeout(IMPORT_TIMEOUT_SECONDS)
        with child_end:
            # Sockets make Python set up unseekable streams, as it does for a replica's pipes.
            streams: dict[str, Any] = dict.fromkeys(["stdin", "stdout", "stderr"], child_end)
            self.process = subprocess.Popen(
                [sys.executable, sys.argv[0], "import"],
                env=self.relevant_variables(variables),
                **streams,
            )
        try:
            send(self.connection, order)
            report = receive(self.connection, [])
        except (OSError, ValueError) as error:
            report = {"error": f"the modules were not imported: {error}", "reads": []}
        self.error: str = report["error"]
        self.variables_read = set(report["reads"])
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

    def changed_variables(self, variables: dict[str, str]) -> str:
        """Names some of the relevant variables that differ from those of the imports."""
        changed = self.relevant_variables(variables).items() ^ self.variables.items()
        return ", ".join(sorted({name for name, _ in changed})[:5])

    def fork(self, request: Any, fds: list[int]) -> None:
        self.last_used = time.monotonic()
        try:
            send(self.connection, request, fds)
            receive(self.connection, [])
        except OSError:
            self.stop()
            raise

    def stop(self) -> None:
        self.connection.close()
        self.process.kill()
        self.process.wait()


@contextmanager
def recording_reads() -> Iterator[set[str]]:
    names: set[str] = set()
    environ_type: Any = type(os.environ)
    original_getitem = environ_type.__getitem__

    def recording_getitem(variables: Any, name: str) -> Any:
        names.add(os.fsdecode(name))
        return original_getitem(variables, name)

    environ_type.__getitem__ = recording_getitem
    try:
        yield names
    finally:
        environ_type.__getitem__ = original_getitem


def import_modules(modules: list[str]) -> dict[str, object]:
    """Imports the modules that are installed, and returns the report for the server."""
    find_spec, error = importlib.util.find_spec, ""
    with recording_reads() as names:
        try:
            for name in modules:
                if find_spec(name.partition(".")[0]) and find_spec(name):
                    importlib.import_module(name)
        except Exception as failure:
            error = f"import {name}: {failure!r}"
    if threading.active_count() > 1:
        error = "the modules start threads, which a fork would lack"
    if any(file.startswith(("/dev/nvidia", "/dev/kfd")) for file in open_files()):
        error = "the modules open GPUs, which a fork cannot use"
    return {"error": error, "reads": list(names)}


def open_files() -> set[str]:
    files = set()
    for number in os.listdir("/proc/self/fd"):
        # The descriptor of the listing is closed by now.
        with suppress(FileNotFoundError):
            files.add(os.readlink(f"/proc/self/fd/{number}"))
    return files


def namespaces_with_os_functions() -> list[dict[Any, Any]]:
    """Returns the dictionaries that name a function of `os`, some of which the hooks wrap.

    The hooks cannot find frozen objects, and a search of all objects would delay every fork.
    """
    functions = {id(it) for it in vars(posix).values() if type(it) is type(posix.open)}
    # A module may have frozen objects already.
    gc.unfreeze()
    dictionaries = [it for it in gc.get_objects() if type(it) is dict]
    return [it for it in dictionaries if not functions.isdisjoint(map(id, it.copy().values()))]


def fork_for_requests() -> list[str]:
    """Forks for each request. Returns only in a fork, with the arguments for its interpreter."""
    connection = socket.socket(fileno=os.dup(0))
    with open(os.devnull, "r+b") as devnull:
        for fd in range(3):
            os.dup2(devnull.fileno(), fd)
    del sys.path[0]
    os.chdir("/")
    order = receive(connection, [])
    variables = order["variables"]
    os.environ.update(variables)
    _warm_process.replace_main_module()
    report = import_modules(order["modules"])
    variables_set = dict(os.environ.items() - variables.items())
    variables_deleted = variables.keys() - os.environ.keys()
    names = {name.partition(".")[0] for name in sys.modules} - {"__main__"}
    sys.stdout.flush()
    sys.stderr.flush()
    frozen = namespaces_with_os_functions()
    send(connection, report)
    # Otherwise the garbage collector would touch, and so copy, every page in every fork.
    gc.freeze()
    # Frozen objects would keep the program's objects alive at exit, and its files unflushed.
    atexit.register(gc.unfreeze)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        fds: list[int] = []
        request = receive(connection, fds)
        if os.fork() == 0:
            connection.close()
            request["variables"].update(variables_set)
            for name in [*variables_deleted, *request.get("implied", [])]:
                request["variables"].pop(name, None)
            _warm_process.start(request, fds, names, frozen)
            return list(request["arguments"])
        for fd in fds:
            os.close(fd)
        send(connection, None)
