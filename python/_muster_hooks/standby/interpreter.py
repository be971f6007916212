"""A standby interpreter: it runs a program's leading imports, and waits until it is used."""

from __future__ import annotations

import _functools  # type: ignore[import-not-found]
import _operator
import _socket
import marshal
import os
import select
import sys
import time

from . import early_compiler, process
from .connections import (
    FOLDER,
    SHIM_SOCKET,
    move_away,
    open_socket,
    read_line,
    receive_with_streams,
    tell_shim,
)
from .dependencies import Dependencies
from .guard import Guard, held_resource
from .late_variables import UseRecorder, late_names, set_late_values, with_placeholders
from .observer import COMPILER, Observer

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, NoReturn

# Faster imports are not worth a process.
MIN_IMPORT_SECONDS = 0.25
OOM_SCORE_FILE = "/proc/self/oom_score_adj"
# The kernel kills a waiting standby first when memory runs out.
HIGHEST_OOM_SCORE = b"1000"
WAITING_TITLE = b"muster-standby"


def exempt_imports_from_collection() -> None:
    """A full collection, with which Hugging Face's Trainer begins, would take 0.3 s for them."""
    # These have to be the program's own instances, which the modules of this package are not.
    atexit, gc = sys.modules.get("atexit"), sys.modules.get("gc")
    if atexit and gc:
        gc.freeze()
        # Frozen objects would keep the program's objects alive at exit, and its files unflushed.
        atexit.register(gc.unfreeze)


class Standby:
    def __init__(self, plan_file: str) -> None:
        self._attributes = process.attributes()
        self._identity = process.identity()
        self._variables = dict(os.environ)
        self._late_names = late_names(self._variables)
        self._plan: dict[str, Any] = marshal.loads(process.read(plan_file))
        # A program that executes Python again keeps its pid.
        os.remove(plan_file)
        self._shim = open_socket(SHIM_SOCKET)
        self._is_importing = True
        self._is_importing_compiler = False
        self._oom_score = process.read(OOM_SCORE_FILE)
        self._observer = Observer()

    def run(self, finish_startup: Callable[[], None]) -> None:
        """Returns when the program is to start, and exits if it never is."""
        write(OOM_SCORE_FILE, HIGHEST_OOM_SCORE)
        captures = [create_capture("stdout"), create_capture("stderr")]
        for number, capture in enumerate(captures, 1):
            os.dup2(capture, number)

        dependencies = Dependencies(self._plan["folders"])
        guard = Guard(self._plan["folders"], lambda reason: self._give_up("unusable", reason))

        def audit(event: str, arguments: tuple[Any, ...]) -> None:
            if self._is_importing:
                guard.check(event, arguments)
                dependencies.record(event, arguments)

        hook = _functools.partial(audit)
        sys.addaudithook(hook)
        finish_startup()
        self._import()
        self._is_importing = False
        # Python has no way to remove the hook, but a built-in function costs the least.
        hook.__setstate__((_operator.is_, (), None, None))
        if changed := dependencies.finish():
            self._give_up("unusable", f"{changed} changed while it was imported")

        exempt_imports_from_collection()
        # Nobody should mistake a waiting standby for the training.
        command_line = process.set_title(WAITING_TITLE)
        with_client = self._wait_for_client()
        request, streams = receive_with_streams(with_client)
        refusal = self._difference(request) or dependencies.change()
        with_client.sendall(marshal.dumps(refusal))
        with_client.close()
        if refusal or not read_line(self._shim):
            exit_unused()

        self._shim.close()
        process.set_title(command_line)
        write(OOM_SCORE_FILE, self._oom_score)
        set_late_values(self._late_names, request["variables"])
        for capture, stream in zip(captures, streams):
            replace_capture(capture, stream)

    def _import(self) -> None:
        """Runs the imports in the state in which the program's first statement finds Python."""
        site = sys.modules["site"]
        if site.ENABLE_USER_SITE:
            site.execusercustomize()
        main = vars(sys.modules["__main__"])
        first_argument = sys.argv[0]
        sys.path[:0] = self._plan["folders"]

        started = time.monotonic()
        recorder = UseRecorder(self._late_names)
        for index, (module, members) in enumerate(self._plan["imports"]):
            if self._plan["script"] and index == self._plan["imports_before_script"]:
                main["__file__"] = self._plan["script"]
                if first_argument == "-m":
                    sys.argv[0] = self._plan["script"]

            tell_shim(self._shim, "importing", module=module)
            try:
                with recorder:
                    __import__(module, fromlist=members)
            except BaseException as error:
                self._give_up("unusable", f"`import {module}` raises {error!r}")
            if names := recorder.used_names():
                reason = f"`import {module}` uses {min(names)}, which is not known before a restart"
                self._give_up("unusable", reason)
            if problem := held_resource():
                self._give_up("unusable", f"`import {module}` {problem}")

        self._import_compiler()
        if time.monotonic() - started < MIN_IMPORT_SECONDS:
            self._give_up("unneeded", f"the imports take less than {MIN_IMPORT_SECONDS} s")

        # Python sets these again, and puts the folders in front of all that an import has added.
        if first_argument == "-m":
            sys.argv[0] = first_argument
        main.pop("__file__", None)
        for folder in self._plan["folders"]:
            if sys.path[:1] != [folder]:
                self._give_up("unusable", "an import puts a folder at the front of sys.path")
            del sys.path[0]

    def _import_compiler(self) -> None:
        changed = self._plan["changed_variables"]
        if changed is None or not self._observer.is_watching or not early_compiler.is_pending():
            return

        tell_shim(self._shim, "importing", module=COMPILER)
        self._is_importing_compiler = True
        try:
            compiler = early_compiler.EarlyCompiler(self._observer)
            is_usable = compiler.load(changed.union(self._late_names))
        except Exception:
            is_usable = False
        if not is_usable or held_resource():
            self._start_without_compiler()
        self._is_importing_compiler = False

    def _start_without_compiler(self) -> NoReturn:
        """An import cannot be undone, so a new interpreter repeats the others."""
        self._is_importing = False
        remove_temporary_files()
        write(OOM_SCORE_FILE, self._oom_score)
        # A driver's descriptors would outlast the exec.
        for number in process.open_descriptors().keys() - {0, 1, 2}:
            os.set_inheritable(number, False)
        execute({**self._plan, "changed_variables": None})

    def _wait_for_client(self) -> _socket.socket:
        name = str(os.getpid())
        listener = open_socket(f"{name}.sock", listens=True)
        write(f"{FOLDER}/{name}.new", marshal.dumps((self._identity, self._plan)))
        os.rename(f"{FOLDER}/{name}.new", f"{FOLDER}/{name}.offer")
        tell_shim(self._shim, "ready")

        readable, _, _ = select.select([listener, self._shim], [], [])
        if self._shim in readable:
            exit_unused()
        accept: Any = listener._accept  # type: ignore[attr-defined]
        connection = _socket.socket(fileno=move_away(accept()[0]))
        listener.close()
        return connection

    def _difference(self, request: Any) -> str | None:
        """Describes how the client's start differs from that of this process."""
        for name, value in self._attributes.items():
            if request["attributes"].get(name) != value:
                return f"{name} is not the same as in the previous start"

        variables = request["variables"]
        for name in sorted((variables.keys() | self._variables.keys()) - set(self._late_names)):
            if variables.get(name) != self._variables.get(name):
                return f"the variable {name} has a value that could not be foreseen"
        return None

    def _give_up(self, kind: str, reason: str) -> NoReturn:
        if self._is_importing_compiler:
            self._start_without_compiler()
        self._is_importing = False
        tell_shim(self._shim, kind, reason=reason)
        exit_unused()


def execute(plan: dict[str, Any]) -> NoReturn:
    """Replaces this process with the standby interpreter of a plan."""
    write(f"{FOLDER}/{os.getpid()}.plan", marshal.dumps(plan))

    # Python may have added to `os.environ`, and the standby has to do that itself.
    initial = process.read("/proc/self/environ").split(b"\0")[:-1]
    entries = [entry.partition(b"=") for entry in initial]
    variables = {os.fsdecode(name): os.fsdecode(value) for name, _, value in entries}
    os.execve(plan["file"], plan["command"], with_placeholders(variables))


def remove_temporary_files() -> None:
    """Lets the imported packages clean up."""
    if atexit := sys.modules.get("atexit"):
        atexit._run_exitfuncs()


def exit_unused() -> NoReturn:
    remove_temporary_files()
    os._exit(0)


def write(path: str, content: bytes) -> None:
    with open(path, "wb") as file:
        file.write(content)


def create_capture(name: str) -> int:
    """Opens a deleted file for what the imports write to a stream."""
    # Builds of Python for an old glibc, such as those of conda, have no `os.memfd_create`.
    path = os.path.join(FOLDER, f"{name}-{os.getpid()}")
    capture = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
    os.remove(path)
    return move_away(capture)


def replace_capture(capture: int, stream: int) -> None:
    """Passes on what the imports wrote, and redirects all copies of `capture` to `stream`."""
    with open(stream, "wb", closefd=False) as output:
        output.write(os.pread(capture, os.fstat(capture).st_size, 0))

    paths = process.open_descriptors()
    captured = paths.pop(capture)
    os.close(capture)
    for number, path in paths.items():
        if path == captured:
            os.dup2(stream, number, inheritable=os.get_inheritable(number))
    os.close(stream)
