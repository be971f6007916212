"""Notes which files a run writes and which sources it reads, and copies those that have changed.

The agent reads the journal in the folder `opened` (docs/development/adr/0088-observed-runs.md).
Only `_exit_if_forbidden` raises into the program, and only modules that every Python has already
loaded are used.
"""

from __future__ import annotations

import os

# The program may replace the functions of `os`, as a test does with `mock.patch`.
import posix
import sys
import time
from stat import S_ISREG

from . import file_calls

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable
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
# After this many reads, the files of one type in a folder are data, whose reads are not noted. For
# those in its subfolders, it takes twice as many, and so on.
MAX_SOURCES_PER_FOLDER = 100
MODULE_SUFFIXES = (".py", ".pyc")
SYSTEM_FOLDERS = ("/etc/", "/lib/", "/opt/", "/run/", "/sys/", "/usr/", "/var/", f"{sys.prefix}/")
TEMPORARY_FOLDERS = ["/tmp", "/var/tmp", "/dev/shm"]
# The name of a copy that does not exist.
UNKNOWN_VERSION = "0"
# The kernel appends this to the path of an open file that has no name.
DELETED = " (deleted)"
# A program may rewrite a file at each step.
WRITE_INTERVAL_NS = 1_000_000_000
# For this many files, each process notes what they were like when it closed them.
MAX_CLOSINGS = 1000
CLOSING_BYTES = 32
# Closings must leave room in the journal, also if a program rewrites a file at each step.
MAX_BYTES_WITH_CLOSINGS = MAX_JOURNAL_BYTES // 4
MAX_QUICK_REWRITES = 100
# These write in native code, which Python does not see: the function, and its argument.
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
        # The numbers of files that were read, by a folder, their depth below it, and their suffix.
        self._read_counts: dict[tuple[str, int, str], int] = {}
        # The suffixes of the files whose reads add nothing, by the folders that the program names.
        self.ignored_reads: dict[str, tuple[str, ...]] = {}
        # The files whose closings are noted, and how many more quick rewrites of each may be.
        self._closings: dict[str, int] = {}
        # Those of which the journal says that they may have changed since.
        self._reopened: set[str] = set()
        self._has_room_for_closings = True
        self._directory: str | None = None
        self._is_full = False

    def note_start(self) -> None:
        self._append("start", "", "/")

    def note_open(self, opened: str, flags: int, descriptor: int) -> str | None:
        """Returns the path to pass to `note_close`, if that is wanted."""
        if self._is_full:
            return None
        self._wrap_native_writers()
        is_written = flags & (os.O_WRONLY | os.O_RDWR)
        # A file that is empty may just have been created.
        may_be_new = is_written or flags & os.O_CREAT
        if not flags & os.O_WRONLY and (not may_be_new or posix.fstat(descriptor).st_size):
            self._note_read(opened, descriptor, is_input=not is_written)
        if is_written and not self._is_unrecorded(opened):
            kind = "write" if flags & os.O_TRUNC else "append"
            path = self._note_write(kind, opened, _real_path(opened, descriptor))
            # A file that is open for reading too may be mapped, and change after it is closed.
            return None if flags & os.O_RDWR else path
        return None

    def note_close(self, path: str) -> None:
        """Notes the time, size and end of a file, which tell its version from a later one."""
        open_unobserved = getattr(posix.open, "__wrapped__", posix.open)
        descriptor = open_unobserved(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            found = posix.fstat(descriptor)
            # Native code often fills a file that Python has only created.
            if S_ISREG(found.st_mode) and found.st_size:
                offset = max(0, found.st_size - CLOSING_BYTES)
                end = posix.pread(descriptor, found.st_size - offset, offset).hex()
                self._append("close", f"{found.st_mtime_ns},{found.st_size},{end}", path)
        finally:
            posix.close(descriptor)

    def note_rename(self, target: str) -> None:
        if not self._is_full and not self._is_unrecorded(target):
            # A link that was renamed has not changed the file to which it points.
            folder, name = os.path.split(target.rstrip("/"))
            path = self._note_write("write", target, os.path.join(os.path.realpath(folder), name))
            if path and os.path.isfile(path):
                self.note_close(path)

    def note_touch(self, touched: str) -> None:
        """Notes that a later time no longer shows that another program has written a file."""
        if self._closings and not self._is_full:
            self._note_reopening(os.path.realpath(touched))

    def _note_reopening(self, path: str) -> None:
        if path in self._closings and path not in self._reopened:
            self._reopened.add(path)
            self._append("reopen", "", path)

    def note_new_directory(self) -> None:
        self._directory = None
        self.ignored_reads.clear()

    def _is_unrecorded(self, written: str) -> bool:
        return "__pycache__/" in written or self._is_library(written)

    def _is_library(self, path: str) -> bool:
        return path.startswith(self._skipped) or "/site-packages/" in path or _is_device(path)

    def _is_cache(self, path: str) -> bool:
        return "cache/" in path or path.startswith(self._caches)

    def _is_chosen(self, opened: str) -> bool:
        """Whether a path passes a link of the project, or an argument of the program names it."""
        return f"{os.path.abspath(opened)}/".startswith((self._root, *self._named))

    def _absolute(self, opened: str) -> str:
        """Like `os.path.abspath`, without a system call for each file."""
        if not opened.startswith("/"):
            self._directory = self._directory or os.getcwd()
            opened = f"{self._directory}/{opened}"
        return os.path.normpath(opened)

    def _note_read(self, opened: str, descriptor: int, is_input: bool) -> None:
        if opened.endswith(MODULE_SUFFIXES):
            # The module may have a native writer, which the next open has to wrap.
            self.ignored_reads.clear()
            self._note_module(opened, descriptor)
            return

        folder, _, name = opened.rpartition("/")
        suffix = name[name.rindex(".") :] if "." in name[1:] else ""
        may_be_source = not suffix or suffix in self._suffixes
        if self._is_library(opened):
            return
        self._exit_if_forbidden(descriptor)
        wants_sources = may_be_source and self._note_unless_data(opened, suffix, descriptor)
        wants_inputs = not is_input or self._note_input(opened)
        # `/x.json` and `x.json` have the same key.
        is_ignorable = suffix and (folder or opened == name)
        ignored = self.ignored_reads.get(folder, ())
        if is_ignorable and not wants_sources and not wants_inputs and suffix not in ignored:
            if len(self.ignored_reads) >= MAX_REMEMBERED:
                self.ignored_reads.clear()
            self.ignored_reads[folder] = (*ignored, suffix)

    def _exit_if_forbidden(self, descriptor: int) -> None:
        """Ends a restarted program that opens the checkpoint of another run."""
        found = posix.fstat(descriptor)
        path = f"{self._folder}/../../forbidden/{found.st_size}-{found.st_mtime_ns}"
        if posix.access(path, os.R_OK):
            raise SystemExit(os.fsdecode(posix.read(posix.open(path, os.O_RDONLY), 4096)))

    def _note_module(self, opened: str, descriptor: int) -> None:
        if self._is_library(opened):
            return
        if opened.endswith(".py"):
            self._note_source(_real_path(opened, descriptor), posix.fstat(descriptor))
            return

        # Python opens only the bytecode of a module that it has compiled before.
        folder, _, compiled = opened.rpartition("__pycache__/")
        path = os.path.realpath(f"{folder}{compiled.partition('.')[0]}.py")
        self._note_source(path, os.stat(path), bytecode=opened)

    def _note_unless_data(self, opened: str, suffix: str, descriptor: int) -> bool:
        """Notes a file that may be a source. Returns false if it belongs to a data set."""
        groups: list[tuple[str, int, str]] = []
        folder = self._absolute(opened).rpartition("/")[0]
        # The subfolders of a project have nothing in common.
        while not groups or not self._root.startswith(f"{folder}/"):
            groups.append((folder, len(groups), suffix))
            folder = folder.rpartition("/")[0]
        counts = self._read_counts
        if any(counts.get(group, 0) >= _data_threshold(group[1]) for group in groups):
            return False

        path = _real_path(opened, descriptor)
        is_new = ("read", path) not in self._noted
        self._note_source(path, posix.fstat(descriptor))
        if is_new:
            if len(counts) >= MAX_REMEMBERED:
                counts.clear()
            for group in groups:
                counts[group] = counts.get(group, 0) + 1
                folder, depth, _ = group
                if counts[group] == _data_threshold(depth):
                    self._append("data", f"{depth}{suffix}", os.path.realpath(f"{folder}/"))
        return True

    def _note_source(self, path: str, found: os.stat_result, bytecode: str | None = None) -> None:
        # An editor may have replaced the file since it was opened.
        if path.endswith(DELETED):
            path = path[: -len(DELETED)]
        if self._noted.get(("read", path)) == found.st_ctime_ns:
            return
        self._remember("read", path, found.st_ctime_ns)
        if not path.startswith(self._root) or not S_ISREG(found.st_mode) or _is_in_checkpoint(path):
            return

        if bytecode and _is_outdated(bytecode, found):
            version = UNKNOWN_VERSION
        else:
            version = "" if found.st_ctime_ns < self._since_ns else self._copy(path, found)
        self._append("read", version, path)

    def _note_input(self, opened: str) -> bool:
        """Notes the size and the times of a file, which the agent hashes after the run.

        Returns whether other files of its folder may be noted.
        """
        folder = opened.rpartition("/")[0]
        noted = self._inputs.get(folder, ())
        if self._input_count >= MAX_INPUTS or len(noted) >= MAX_INPUTS_PER_FOLDER:
            return False
        if opened in noted:
            return True
        path = os.path.abspath(opened)
        if path.startswith(self._root):
            is_input = "/.git/" not in path and not _is_in_checkpoint(path)
        else:
            is_of_tools = "/." in path or self._is_cache(path) or path.startswith(self._temporary)
            is_input = not is_of_tools and not path.startswith(SYSTEM_FOLDERS)
        if not is_input or not os.path.isfile(path):
            # Only the name of a hidden file sets it apart from its neighbours.
            return is_input or os.path.basename(path).startswith(".")

        found = os.stat(path)
        self._inputs.setdefault(folder, set()).add(opened)
        self._input_count += 1
        notes = posix.open(f"{self._folder}/inputs", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        try:
            if posix.fstat(notes).st_size < MAX_INPUT_NOTES_BYTES:
                note = f"{found.st_size} {found.st_mtime_ns} {found.st_ctime_ns} {path}\0"
                posix.write(notes, os.fsencode(note))
        finally:
            posix.close(notes)
        return True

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
                posix.rename(temporary, f"{self._folder}/{name}")
        except OSError:
            pass
        return name

    def _note_write(self, kind: str, opened: str, path: str) -> str | None:
        """Returns the path if its closing is to be noted too."""
        # A link may lead to a pipe, which has no path.
        if path.endswith(DELETED) or not path.startswith("/"):
            return None
        is_outside = not path.startswith(self._root)
        if is_outside and (self._is_cache(path) or _is_device(path) or path.startswith("/proc/")):
            return None
        if is_outside and path.startswith(self._temporary) and not self._is_chosen(opened):
            return None
        now = time.time_ns()
        last = self._noted.get((kind, path))
        is_due = last is None or (kind == "write" and now - last >= WRITE_INTERVAL_NS)
        if is_due:
            self._remember(kind, path, now)
            self._append(kind, str(now), path, is_outside)
        if kind == "write" and self._has_room_for_closings and path not in self._reopened:
            if is_due and (path in self._closings or len(self._closings) < MAX_CLOSINGS):
                self._closings.setdefault(path, MAX_QUICK_REWRITES)
                return path
            if self._closings.get(path):
                self._closings[path] -= 1
                self._append("reopen", "", path)
                return path
        self._note_reopening(path)
        return None

    def _remember(self, kind: str, path: str, time_ns: int) -> None:
        if len(self._noted) >= MAX_REMEMBERED:
            self._noted.clear()
        self._noted[kind, path] = time_ns

    def _append(self, kind: str, detail: str, path: str, is_outside: bool = False) -> None:
        # The file does not stay open, because a program may close any descriptor.
        journal = posix.open(f"{self._folder}/journal", os.O_WRONLY | os.O_APPEND)
        try:
            size = posix.fstat(journal).st_size
            self._is_full = size >= MAX_JOURNAL_BYTES
            self._has_room_for_closings = size < MAX_BYTES_WITH_CLOSINGS
            if size < (MAX_BYTES_WITH_OUTSIDE if is_outside else MAX_JOURNAL_BYTES):
                posix.write(journal, os.fsencode(f"{kind} {detail} {path}\0"))
        except OSError:
            # A journal with a gap would be taken for complete. This also works on a full disk.
            posix.ftruncate(journal, MAX_JOURNAL_BYTES)
        finally:
            posix.close(journal)

    def _wrap_native_writers(self) -> None:
        for name, (function, position) in list(self._unwrapped.items()):
            members = getattr(sys.modules.get(name), "__dict__", {})
            if function in members:
                self._unwrapped.pop(name, None)
                members[function] = self._noting_writes(members[function], position)

    def _noting_writes(self, function: Any, position: int) -> Any:
        def write(*arguments: Any, **keywords: Any) -> Any:
            path = None
            try:
                opened = os.fsdecode(arguments[position])
                if not self._is_unrecorded(opened):
                    path = self._note_write("write", opened, os.path.realpath(opened))
            except (IndexError, OSError, TypeError, ValueError):
                # It writes to a buffer.
                pass
            return file_calls.noting_close(self, path, function(*arguments, **keywords))

        return write


def _real_path(opened: str, descriptor: int) -> str:
    """Takes one system call, where `os.path.realpath` takes one for each folder."""
    try:
        return posix.readlink(f"/proc/self/fd/{descriptor}")
    except FileNotFoundError:
        return os.path.realpath(opened)


def _data_threshold(depth: int) -> int:
    return MAX_SOURCES_PER_FOLDER * (depth + 1)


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


def start(folder: str, frozen: Iterable[dict[Any, Any]]) -> None:
    observer = Observer(folder)
    file_calls.watch(observer, frozen)
    observer.note_start()
