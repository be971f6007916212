"""All that Muster runs in a program that does not import it. README.md lists the hooks.

This file runs in every Python of a replica. It therefore uses only modules that are already loaded,
and syntax that Python 3.6 understands.
"""

import os
import sys

# The program may replace these later, as gevent does.
from _thread import allocate_lock, get_ident, start_new_thread

__all__ = [
    "FOLDER",
    "allocate_lock",
    "at_program_start",
    "forget_modules",
    "get_ident",
    "hold_work",
    "load",
    "load_start",
    "report_failure",
    "start_new_thread",
    "start_observers",
]

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from typing import Any

# The replica's folder with this package, the module `muster` and the switches of the hooks.
FOLDER = os.path.dirname(os.path.dirname(__file__))

_PACKAGE = sys.modules[__name__]
_held_work: "list[Callable[[], None]] | None" = None


def load(name: str) -> "Any":
    """Imports a module of this package, which stays out of `sys.modules` until it is needed."""
    sys.modules[__name__] = _PACKAGE
    return __import__(f"{__name__}.{name}", fromlist=[""])


def start_observers(folder: str, frozen: "Iterable[dict[Any, Any]]" = ()) -> None:
    """Starts the observers whose switches are in a replica's folder.

    `frozen` are the namespaces with functions of `os` that `gc.freeze` has hidden.
    """
    observers = [
        ("opened", "the opened files", "opened_files", [f"{folder}/opened", frozen]),
        ("observed", "the training", "attachments", []),
    ]
    failures = []
    for switch, part, module, arguments in observers:
        try:
            if os.path.exists(f"{folder}/{switch}"):
                load(module).start(*arguments)
        except Exception as error:
            failures.append((part, error))
    if failures:
        _report("send_start_failures", failures)

    for module in ["attachments", "file_calls", "opened_files"]:
        sys.modules.pop(f"{__name__}.{module}", None)
    del sys.modules[__name__]


def load_start(folder: str) -> "Callable[[set[str], Callable[[], None]], None]":
    """Returns the function that ends the start of Python: a standby's, or an ordinary one."""
    switches = [("standbys", "standby.startup"), ("compiler-imports", "standby.observer")]
    for switch, module in switches:
        if os.path.isdir(f"{folder}/{switch}"):
            return load(module).start  # type: ignore[no-any-return]
    return _start_without_standby


def _start_without_standby(earlier_modules: "set[str]", finish: "Callable[[], None]") -> None:
    forget_modules(earlier_modules)
    finish()


def forget_modules(earlier_modules: "set[str]") -> None:
    """Removes the traces of the imports since `earlier_modules` were noted."""
    for name in sys.modules.keys() - earlier_modules:
        del sys.modules[name]
    for folder in list(sys.path_importer_cache):
        if folder.startswith(_PACKAGE.__path__[0]):
            del sys.path_importer_cache[folder]


def at_program_start(work: "Callable[[], None]") -> None:
    """Runs `work` now, or when a standby is used, whose variables are known only then."""
    if _held_work is None:
        work()
    else:
        _held_work.append(work)


def hold_work() -> "Callable[[], None]":
    """Delays the work of `at_program_start` until the returned function is called."""
    global _held_work
    held = _held_work = []

    def release() -> None:
        global _held_work
        _held_work = None
        for work in held:
            work()

    return release


def report_failure(part: str, error: Exception) -> None:
    """Leaves an event which says that a part of the observation has turned itself off."""
    _report("send_failure", part, error)


def _report(function: str, *arguments: object) -> None:
    try:  # noqa: SIM105 (contextlib is not loaded yet)
        getattr(load("channel"), function)(*arguments)
    except Exception:
        # The shim cannot be reached, and the program's output is not the place for this.
        pass
