"""Reports the settings that a program has parsed, with their defaults.

Programs change values after parsing them. These are therefore read again at the next step of an
optimizer, or at the exit of a program that makes none. The shim removes the secrets.
"""

from __future__ import annotations

import _weakref
import atexit
import os

from .. import load, report_failure
from .sweep import Sweep
from .values import flatten, within_limits

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Hashable
    from typing import Any

MAX_PARSES = 32
# A program may parse in a loop. Beyond this number, the shim learns of it at a step or at the exit.
MAX_EARLY_REPORTS = 16
# A shorter value may equal that of a variable by chance.
MIN_SECRET_CHARS = 8
RANK_VARIABLES = ("LOCAL_RANK", "OMPI_COMM_WORLD_LOCAL_RANK")


class Parse:
    """The result of one parser. `read` returns its present values, or a mapping that has them."""

    def __init__(self, read: Callable[[], Any], owner: object = None) -> None:
        self._read: Callable[[], Any] | None = read
        self.values = flatten(read())
        # The values may hold open files or much memory, so they must not outlive their owner.
        self._owner = None if owner is None else _weakref.ref(owner, self._finish_with_owner)

    def finish(self) -> None:
        """Reads the values for the last time."""
        read, self._read, self._owner = self._read, None, None
        if read is not None:
            self.values = flatten(read())

    def _finish_with_owner(self, _: object) -> None:
        guarded(self.finish)


class _Process:
    """What this process has parsed. Of two values with one name, that of the later parse counts."""

    pid = 0
    parses: dict[Hashable, Parse] = {}
    earlier_jobs = Sweep()
    is_pending = False
    has_trained = False
    reports = 0


def guarded(function: Callable[..., None], *arguments: Any, **options: Any) -> None:
    """Calls a function, whose errors must not reach the program."""
    try:
        function(*arguments, **options)
    except Exception as error:
        if load("observer.hooks").is_from_signal_handler(error):
            raise
        report_failure("the settings", error)


def note(key: Hashable, parse: Parse, *, has_only_defaults: bool = False) -> None:
    """Adds a parse, in place of an earlier one with the same key."""
    if any(os.environ.get(name, "0") not in ("0", "-1") for name in RANK_VARIABLES):
        return
    parses = _Process.parses
    if has_only_defaults:
        # Programs parse an empty list to learn their defaults, also after the real arguments.
        parses = {key: parse, **parses}
    else:
        parses = {**{it: earlier for it, earlier in parses.items() if it != key}, key: parse}
    if len(parses) > MAX_PARSES:
        return

    if not _Process.pid:
        atexit.register(guarded, _finish, has_trained=False)
    _Process.pid, _Process.parses, _Process.is_pending = os.getpid(), parses, True
    if _Process.reports < MAX_EARLY_REPORTS:
        _report()


def end_job(key: Hashable) -> None:
    """Keeps all values of the job that has made this parse, if any, before the next one begins."""
    if key in _Process.parses:
        for parse in _Process.parses.values():
            parse.finish()
        _Process.earlier_jobs = _with_current_job()


def _with_current_job() -> Sweep:
    merged = {name: it for parse in _Process.parses.values() for name, it in parse.values.items()}
    return _Process.earlier_jobs.with_job(merged)


def note_step() -> None:
    if _Process.is_pending:
        guarded(_finish, has_trained=True)


def _finish(*, has_trained: bool) -> None:
    is_pending, _Process.is_pending = _Process.is_pending, False
    # The ranks that a program forks put their own numbers into the settings.
    if is_pending and _Process.pid == os.getpid():
        _Process.has_trained |= has_trained
        for parse in _Process.parses.values():
            parse.finish()
        _report()


def _report() -> None:
    values = within_limits(_with_current_job().settings())
    report = {"values": values, "variables": _variables(values), "trained": _Process.has_trained}
    # This may repeat a report, because that of a child process may have replaced it.
    if values:
        _Process.reports += 1
        load("channel").send_once({"settings": report})


def _variables(values: dict[str, Any]) -> list[tuple[str, str]]:
    """Pairs settings with the variables that have their values. Those may be named as secrets."""
    texts = {name: it for name, it in values.items() if type(it) is str}
    known = set(texts.values())
    variables = [it for it in os.environ.items() if len(it[1]) >= MIN_SECRET_CHARS]
    return [
        (name, variable.encode(errors="replace").decode())
        for variable, value in variables
        if value in known
        for name, text in texts.items()
        if text == value
    ]
