"""The importer: a process that imports modules once, and forks for each request."""

from __future__ import annotations

import atexit
import gc
import importlib
import importlib.util
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import _warm_process
from _warm_hazards import Baseline, open_files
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
# Variables that differ between the ranks or generations that one standby serves.
RANK_VARIABLES = {
    "RANK", "LOCAL_RANK", "GROUP_RANK", "ROLE_RANK", "PET_NODE_RANK", "MASTER_PORT",
    "PET_MASTER_PORT", "TORCHELASTIC_RESTART_COUNT", "MUSTER_RANK", "MUSTER_LOCAL_RANK",
    "MUSTER_GENERATION", "MUSTER_SOCKET",
}  # fmt: skip


class Importer:
    """The server's handle on an importer."""

    def __init__(self, order: Any) -> None:
        """`order` has the variables, and either `modules` or the `imports` of a standby."""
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
            self.report = receive(self.connection, [])
        except (OSError, ValueError) as error:
            self.report = {"error": f"the modules were not imported: {error}", "reads": []}
        self.error: str = self.report["error"]
        self.variables_read = {name for names in self.report["reads"] for name in names}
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


@dataclass
class Imported:
    """The result of the imports."""

    # Why forks would not work, or an empty string.
    error: str = ""
    # The variables that each successful import read.
    reads: list[list[str]] = field(default_factory=list)
    # The top-level modules that the imports looked for in vain.
    missing: set[str] = field(default_factory=set)
    # What the imports wrote to standard output and standard error.
    output: list[bytes] = field(default_factory=list)

    def find_spec(self, name: str, *_: object) -> None:
        """Records a missing module, when this object is the last finder in `sys.meta_path`."""
        if "." not in name:
            self.missing.add(name)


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


def import_modules(modules: list[str]) -> Imported:
    """Imports the modules of an annotation, if they are installed."""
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
    if any(file.startswith("/dev/nvidia") for file in open_files()):
        error = "the modules open GPUs, which a fork cannot use"
    return Imported(error, [list(names)])


def import_for_standby(order: Any) -> Imported:
    """Runs a program's leading imports, up to the first whose effects a fork cannot reproduce."""
    imported = Imported()
    os.chdir(order["directory"])
    sys.argv[:] = _warm_process.argv_of(order["arguments"])
    captures = [os.memfd_create("output") for _ in range(2)]
    for number, capture in enumerate(captures, 1):
        os.dup2(capture, number)
    meta_path: list[Any] = sys.meta_path
    meta_path.append(imported)
    baseline = Baseline()
    for module, members in order["imports"]:
        try:
            with recording_reads() as names:
                __import__(module, fromlist=members)
            problem = baseline.hazard()
        except BaseException as error:
            problem = f"raises {error!r}"
        if varying := names & RANK_VARIABLES:
            problem = f"reads {min(varying)}, which differs between ranks or generations"
        if any(os.environ.get(name) != order["variables"].get(name) for name in REPLICA_VARIABLES):
            problem = "changes a search path in the environment"
        if problem:
            imported.error = f"import {module} {problem}"
            break
        imported.reads.append(list(names))
    meta_path.remove(imported)
    sys.stdout.flush()
    sys.stderr.flush()
    for capture in captures:
        with open(capture, "rb") as file:
            file.seek(0)
            imported.output.append(file.read())
    return imported


def loaded_files() -> list[str]:
    # Plain attribute access would make lazy modules load.
    attributes = [
        object.__getattribute__(module, "__dict__")
        for module in list(sys.modules.values())
        if issubclass(type(module), type(sys))
    ]
    files = [found.get("__file__") for found in attributes]
    return sorted({file for file in files if isinstance(file, str) and os.path.isabs(file)})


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
    imported = import_for_standby(order) if "imports" in order else import_modules(order["modules"])
    variables_set = dict(os.environ.items() - variables.items())
    variables_deleted = variables.keys() - os.environ.keys()
    names = {name.partition(".")[0] for name in sys.modules} - {"__main__"} | imported.missing
    sys.stdout.flush()
    sys.stderr.flush()
    report = {"error": imported.error, "reads": imported.reads, "names": list(names)}
    send(connection, {**report, "files": loaded_files()})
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
            _warm_process.start(request, fds, names)
            for number, output in enumerate(imported.output, 1):
                with open(number, "wb", closefd=False) as stream:
                    stream.write(output)
            return list(request["arguments"])
        for fd in fds:
            os.close(fd)
        send(connection, None)
