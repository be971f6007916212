"""Notes which files a run writes and which sources it reads, and copies those that have changed.

The agent reads the journal in the folder `opened` (docs/development/adr/0088-observed-runs.md).
Nothing here raises into the program, and only modules that every Python has already loaded are
used.
"""

from __future__ import annotations

import os
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

MAX_JOURNAL_BYTES = 4 << 20
# The rest of the journal is reserved for the project, whose code it must cover.
MAX_BYTES_WITH_OUTSIDE = MAX_JOURNAL_BYTES // 2
# The names of the variables that name a cache end like this.
CACHE_VARIABLES = ("_CACHE", "_CACHE_DIR", "_CACHE_HOME", "HF_HOME", "TORCH_HOME")
MAX_SOURCE_BYTES = 1_000_000
MAX_COPIES = 200
MAX_REMEMBERED = 50_000
# The files of a data set must cost little, and leave room for the other inputs.
MAX_INPUTS = 200
MAX_INPUTS_PER_FOLDER = 10
MAX_INPUT_NOTES_BYTES = 256 << 10
SYSTEM_FOLDERS = ("/etc/", "/lib/", "/opt/", "/run/", "/sys/", "/usr/", "/var/", f"{sys.prefix}/")
TEMPORARY_FOLDERS = ["/tmp", "/var/tmp", "/dev/shm"]
# The name of a copy that does not exist.
UNKNOWN_VERSION = "0"
# A program may rewrite a file at each step.
WRITE_INTERVAL_NS = 1_000_000_000
# These write in native code, which raises no audit event: the function, and its argument.
NATIVE_WRITERS = {
    "torch.serialization": ("_open_zipfile_writer", 0),
    "safetensors.torch": ("serialize_file", 1),
}


class Observer:
    def __init__(self, folder: str) -> None:
        self._folder = folder
        with open(f"{folder}/scope", "rb") as scope:
            since, suffixes, directory = os.fsdecode(scope.read()).split("\0")
        self._since_ns = int(since)
        self._suffixes = tuple(suffixes.split())
        self._root = _repository_of(os.path.realpath(directory)).rstrip("/") + "/"
        libraries = (os.path.dirname(os.__file__), os.path.dirname(folder), "/proc")
        self._skipped = tuple(f"{path}/" for path in libraries)
        caches = [path for name, path in os.environ.items() if name.endswith(CACHE_VARIABLES)]
        self._caches = _prefixes_of(caches, self._root)
        self._temporary = _prefixes_of(TEMPORARY_FOLDERS, self._root)
        values = [word.rpartition("=")[2] for word in getattr(sys, "argv", [])[1:]]
        named = [os.path.normpath(value) + "/" for value in values]
        self._named = tuple(it for it in named if it[:-1].startswith(self._temporary))
        self._unwrapped = dict(NATIVE_WRITERS)
        # The time of the last record of each kind for a path.
        self._noted: dict[tuple[str, str], int] = {}
        # The inputs that were noted, by the folders from which the program has named them.
        self._inputs: dict[str, set[str]] = {}
        self._input_count = 0
        self._is_full = False
        self._append("start", "", "/")

    def observe(self, event: str, arguments: tuple[Any, ...]) -> None:
        if self._is_full:
            return
        if event == "os.rename":
            self._note_write("write", arguments[1])
            return

        self._wrap_native_writers()
        path, mode, flags = arguments
        if not flags & os.O_WRONLY and not flags & os.O_TRUNC and "w" not in (mode or ""):
            self._note_read(path)
        if flags & (os.O_WRONLY | os.O_RDWR):
            self._note_write("write" if flags & os.O_TRUNC else "append", path)
        elif self._input_count < MAX_INPUTS:
            self._note_input(os.fsdecode(path))

    def _is_library(self, path: str) -> bool:
        return path.startswith(self._skipped) or "/site-packages/" in path or _is_device(path)

    def _is_cache(self, path: str) -> bool:
        return "cache/" in path or path.startswith(self._caches)

    def _is_chosen(self, opened: str) -> bool:
        """Whether a path passes a link of the project, or an argument of the program names it."""
        return f"{os.path.abspath(opened)}/".startswith((self._root, *self._named))

    def _in_project(self, path: str) -> str | None:
        if self._is_library(path):
            return None
        path = os.path.realpath(path)
        return path if path.startswith(self._root) else None

    def _note_read(self, name: Any) -> None:
        opened = os.fsdecode(name)
        bytecode = opened if opened.endswith(".pyc") else None
        if bytecode:
            # Python opens only the bytecode of a module that it has compiled before.
            folder, _, compiled = opened.rpartition("__pycache__/")
            opened = f"{folder}{compiled.partition('.')[0]}.py"
        has_suffix = "." in opened.rpartition("/")[2][1:]
        if has_suffix and not opened.endswith(self._suffixes):
            return
        path = self._in_project(opened)
        if path is None or not os.path.isfile(path) or _is_in_checkpoint(path):
            return

        found = os.stat(path)
        if self._noted.get(("read", path)) != found.st_ctime_ns:
            self._remember("read", path, found.st_ctime_ns)
            if bytecode and _is_outdated(bytecode, found):
                version = UNKNOWN_VERSION
            else:
                version = "" if found.st_ctime_ns < self._since_ns else self._copy(path, found)
            self._append("read", version, path)

    def _note_input(self, opened: str) -> None:
        """Notes the size and the times of a file. The agent hashes it after the run."""
        folder = opened.rpartition("/")[0]
        noted = self._inputs.get(folder, ())
        is_known = opened in noted or len(noted) >= MAX_INPUTS_PER_FOLDER
        if is_known or opened.endswith((".py", ".pyc")) or self._is_library(opened):
            return
        path = os.path.abspath(opened)
        if path.startswith(self._root):
            is_input = "/.git/" not in path and not _is_in_checkpoint(path)
        else:
            is_of_tools = "/." in path or self._is_cache(path) or path.startswith(self._temporary)
            is_input = not is_of_tools and not path.startswith(SYSTEM_FOLDERS)
        if not is_input or not os.path.isfile(path):
            return

        found = os.stat(path)
        self._inputs.setdefault(folder, set()).add(opened)
        self._input_count += 1
        notes = os.open(f"{self._folder}/inputs", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        try:
            if os.fstat(notes).st_size < MAX_INPUT_NOTES_BYTES:
                note = f"{found.st_size} {found.st_mtime_ns} {found.st_ctime_ns} {path}\0"
                os.write(notes, os.fsencode(note))
        finally:
            os.close(notes)

    def _copy(self, path: str, found: os.stat_result) -> str:
        """Returns the name of this version of a file. The copy is missing if it exceeds a limit."""
        name = f"{found.st_ino}-{found.st_ctime_ns}"
        is_own = ("write", path) in self._noted or ("append", path) in self._noted
        if is_own or found.st_size > MAX_SOURCE_BYTES or len(os.listdir(self._folder)) > MAX_COPIES:
            return name
        temporary = f"{self._folder}/new-{os.getpid()}-{name}"
        try:
            with open(path, "rb") as source, open(temporary, "wb") as copy:
                copy.write(source.read(MAX_SOURCE_BYTES))
            if os.stat(path).st_ctime_ns == found.st_ctime_ns:
                os.rename(temporary, f"{self._folder}/{name}")
        except OSError:
            pass
        return name

    def _note_write(self, kind: str, name: Any) -> None:
        opened = os.fsdecode(name)
        if "__pycache__/" in opened or self._is_library(opened):
            return
        path = os.path.realpath(opened)
        is_outside = not path.startswith(self._root)
        if is_outside and (self._is_cache(path) or _is_device(path) or path.startswith("/proc/")):
            return
        if is_outside and path.startswith(self._temporary) and not self._is_chosen(opened):
            return
        now = time.time_ns()
        last = self._noted.get((kind, path))
        if last is None or (kind == "write" and now - last >= WRITE_INTERVAL_NS):
            self._remember(kind, path, now)
            self._append(kind, str(now), path, is_outside)

    def _remember(self, kind: str, path: str, time_ns: int) -> None:
        if len(self._noted) >= MAX_REMEMBERED:
            self._noted.clear()
        self._noted[kind, path] = time_ns

    def _append(self, kind: str, detail: str, path: str, is_outside: bool = False) -> None:
        # The file does not stay open, because a program may close any descriptor.
        journal = os.open(f"{self._folder}/journal", os.O_WRONLY | os.O_APPEND)
        try:
            size = os.fstat(journal).st_size
            self._is_full = size >= MAX_JOURNAL_BYTES
            if size < (MAX_BYTES_WITH_OUTSIDE if is_outside else MAX_JOURNAL_BYTES):
                os.write(journal, os.fsencode(f"{kind} {detail} {path}\0"))
        except OSError:
            # A journal with a gap would be taken for complete. This also works on a full disk.
            os.ftruncate(journal, MAX_JOURNAL_BYTES)
        finally:
            os.close(journal)

    def _wrap_native_writers(self) -> None:
        for name, (function, position) in list(self._unwrapped.items()):
            members = getattr(sys.modules.get(name), "__dict__", {})
            if function in members:
                self._unwrapped.pop(name, None)
                members[function] = self._noting_writes(members[function], position)

    def _noting_writes(self, function: Any, position: int) -> Any:
        def write(*arguments: Any, **keywords: Any) -> Any:
            try:  # noqa: SIM105 (contextlib is not loaded yet)
                self._note_write("write", arguments[position])
            except (IndexError, OSError, TypeError, ValueError):
                # It writes to a buffer.
                pass
            return function(*arguments, **keywords)

        return write


def _is_device(path: str) -> bool:
    return path.startswith("/dev/") and not path.startswith("/dev/shm/")


def _prefixes_of(folders: list[str], project: str) -> tuple[str, ...]:
    """Returns the prefixes of the paths in those folders that do not contain the project."""
    prefixes = [os.path.realpath(path) + "/" for path in folders if path.startswith("/")]
    return tuple(prefix for prefix in prefixes if not project.startswith(prefix))


def _is_in_checkpoint(path: str) -> bool:
    """The files from which a job resumes are no sources of its run."""
    parent, found, rest = path.partition("/step-")
    return bool(found) and os.path.isfile(f"{parent}/step-{rest.partition('/')[0]}/.muster/0.json")


def _is_outdated(bytecode: str, source: os.stat_result) -> bool:
    """Python misses an edit that keeps the size of a module and the second of its time."""
    try:
        compiled_ns = os.stat(bytecode).st_mtime_ns
        if not int(source.st_mtime) * 10**9 <= compiled_ns < source.st_mtime_ns:
            return False
        with open(bytecode, "rb") as file:
            header = file.read(16)
    except OSError:
        return False
    expected = (int(source.st_mtime), source.st_size)
    return header[8:] == b"".join(number.to_bytes(4, "little") for number in expected)


def _repository_of(directory: str) -> str:
    folder = directory
    while folder != "/":
        if os.path.exists(f"{folder}/.git"):
            return folder
        folder = os.path.dirname(folder)
    return directory


def start(folder: str) -> None:
    add_hook = sys.addaudithook
    observe = Observer(folder).observe

    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        # Python calls this very often, for example for each `id()`.
        if event == "open" or event == "os.rename":
            try:
                observe(event, arguments)
            except TimeoutError:
                # The handler of a signal has raised it.
                raise
            except (OSError, RecursionError, TypeError, ValueError):
                # The program opens a descriptor, or a path that it will not find.
                pass

    add_hook(audit)
