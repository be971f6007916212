"""Tells the observer about the files that Python has opened or renamed, without an audit hook.

Any audit hook doubles the time of code that often calls `id()`, such as `copy.deepcopy`. Instead:

- `open`, `pathlib`, imports and C extensions that call `io.open` all create an `io.FileIO`, which
  assigns its `name` once the file is open. A descriptor in that class sees the assignment, so none
  of them is replaced. Python also opens its script like this, to see whether it is a ZIP file.
  Another descriptor sees the closing of the files that were written.
- The few functions of `os` that do not create one are wrapped.
"""

from __future__ import annotations

import gc
import io
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from typing import Any

    from .opened_files import Observer

    # The path of each open file whose closing is to be noted, and its process, by the file's `id`.
    WrittenFiles = dict[int, tuple[str, int]]

FLAGS_OF_MODES = {
    "rb": os.O_RDONLY,
    "wb": os.O_WRONLY | os.O_TRUNC,
    "ab": os.O_WRONLY | os.O_CREAT,
    "xb": os.O_WRONLY | os.O_CREAT,
    "rb+": os.O_RDWR,
    "wb+": os.O_RDWR | os.O_TRUNC,
    "ab+": os.O_RDWR | os.O_CREAT,
    "xb+": os.O_RDWR | os.O_CREAT,
}
# The program may have removed a file, be near its recursion limit, or be shutting down.
IGNORED_ERRORS = (AttributeError, OSError, RecursionError, TypeError, ValueError)


def watch(observer: Observer, frozen: Iterable[dict[Any, Any]]) -> None:
    [members] = gc.get_referents(vars(io.FileIO))
    # A program may import `sitecustomize` again.
    if "name" in members:
        return

    written: WrittenFiles = {}
    members["name"] = _name_descriptor(observer, written)
    members["close"] = _close_descriptor(observer, written, members["close"])
    _wrap_functions(observer, frozen)
    # Python caches what it has looked up in classes.
    (getattr(sys, "_clear_internal_caches", None) or sys._clear_type_cache)()


def _tell(listener: Callable[..., object], /, *arguments: Any, **keywords: Any) -> None:
    try:
        listener(*arguments, **keywords)
    except TimeoutError:
        # The handler of a signal has raised it.
        raise
    except IGNORED_ERRORS:
        pass


def _name_descriptor(observer: Observer, written: WrittenFiles) -> object:
    ignored = observer.ignored_reads
    is_writable = io.FileIO.writable
    descriptor_of = io.FileIO.fileno
    mode_of = vars(io.FileIO)["mode"].__get__

    def opened(file: io.FileIO, name: Any) -> None:
        if isinstance(name, int):
            return
        descriptor = descriptor_of(file)
        flags = FLAGS_OF_MODES[mode_of(file)]
        # Python also reports the mode `w+` as `rb+`.
        if flags == os.O_RDWR and not os.fstat(descriptor).st_size:
            flags |= os.O_TRUNC
        path = observer.note_open(os.fsdecode(name), flags, descriptor)
        if path:
            written[id(file)] = (path, os.getpid())

    class Name:
        """It has no `__get__`, so Python reads the name from the file object as usual."""

        def __set__(self, file: io.FileIO, name: Any) -> None:
            file.__dict__["name"] = name
            try:
                # This is all that a file of a data set costs.
                if name.endswith(ignored[name.rpartition("/")[0]]) and not is_writable(file):
                    return
            except (AttributeError, KeyError, TypeError, ValueError):
                # Nothing in the folder is ignored, or the name is no string.
                pass
            _tell(opened, file, name)

        def __delete__(self, file: io.FileIO) -> None:
            if file.__dict__.pop("name", self) is self:
                raise AttributeError("name")

    return Name()


def _close_descriptor(observer: Observer, written: WrittenFiles, method: Any) -> object:
    bind = method.__get__

    def close(file: io.FileIO) -> None:
        path, process = written.pop(id(file), ("", 0))
        method(file)
        if process == os.getpid():
            _tell(observer.note_close, path)

    class Close:
        """Buffers, `with` and the destructor all look `close` up by its name."""

        def __get__(self, file: io.FileIO | None, owner: type | None = None) -> Any:
            if file is not None and written and id(file) in written:
                return lambda: close(file)
            return bind(file, owner)

    return Close()


def noting_close(observer: Observer, path: str | None, result: Any) -> Any:
    """Notes when a native writer has finished, which is now or at the end of its `with` block."""
    if path is None:
        return result
    if not hasattr(result, "__exit__"):
        _tell(observer.note_close, path)
        return result

    class Writer:
        def __enter__(self) -> Any:
            return result.__enter__()

        def __exit__(self, *error: Any) -> Any:
            is_handled = result.__exit__(*error)
            _tell(observer.note_close, path)
            return is_handled

        def __getattr__(self, name: str) -> Any:
            return getattr(result, name)

    return Writer()


def _wrap_functions(observer: Observer, frozen: Iterable[dict[Any, Any]]) -> None:
    # After the result, these have the parameters of the functions of `os`.
    def opened(result: int, path: Any, flags: int, mode: int = 0, dir_fd: Any = None) -> None:
        # The flags of an unnamed temporary file include this one.
        if not flags & os.O_DIRECTORY:
            observer.note_open(_path_from(dir_fd, path), flags, result)

    def renamed(result: None, src: Any, dst: Any, dst_dir_fd: Any = None, **others: Any) -> None:
        observer.note_rename(_path_from(dst_dir_fd, dst))

    def touched(result: None, path: Any, times: Any = None, **others: Any) -> None:
        # With `ns`, a copy gets the earlier time of its original.
        if "ns" not in others:
            observer.note_touch(_path_from(others.get("dir_fd"), path))

    def moved(*arguments: Any, **keywords: Any) -> None:
        observer.note_new_directory()

    listeners: dict[Any, Callable[..., None]] = {
        os.open: opened,
        os.rename: renamed,
        os.replace: renamed,
        os.utime: touched,
        os.chdir: moved,
        os.fchdir: moved,
    }
    # Modules and classes that are already loaded may have their own names for the functions.
    namespaces = [it for it in gc.get_referrers(*listeners) if type(it) is dict]
    wrappers = {id(function): _Wrapper(function, it) for function, it in listeners.items()}
    for namespace in [*namespaces, *frozen]:
        for name, value in list(namespace.items()):
            if id(value) in wrappers:
                namespace[name] = wrappers[id(value)]


def _path_from(folder: int | None, path: Any) -> str:
    start = "" if folder is None else os.readlink(f"/proc/self/fd/{folder}")
    return os.path.join(start, os.fsdecode(path))


class _Wrapper:
    """Passes for a built-in function: it is equal to it, does not bind, and is pickled by name."""

    def __init__(self, function: Any, listener: Callable[..., None]) -> None:
        self.__wrapped__ = function
        self.__module__ = function.__module__
        self.__doc__ = function.__doc__
        self._listener = listener

    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        try:
            result = self.__wrapped__(*arguments, **keywords)
        except BaseException as error:
            # From Python 3.11 on, this keeps the frame out of the traceback.
            error.__traceback__ = error.__traceback__ and error.__traceback__.tb_next
            raise
        _tell(self._listener, result, *arguments, **keywords)
        return result

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return type(self.__wrapped__)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.__wrapped__, name)

    def __eq__(self, other: object) -> bool:
        return other is self or other is self.__wrapped__

    def __hash__(self) -> int:
        return hash(self.__wrapped__)

    def __reduce__(self) -> str:
        return str(self.__wrapped__.__name__)

    def __repr__(self) -> str:
        return repr(self.__wrapped__)
