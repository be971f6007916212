"""Notices the signals that a script handles itself."""

from __future__ import annotations

import functools
import signal
import threading
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

from muster import _early_signal
from muster._best_model import values_of_all_ranks

# Schedulers and users ask a program to end with these.
_STOP_SIGNALS = (
    signal.SIGHUP,
    signal.SIGINT,
    signal.SIGTERM,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGXCPU,
)
_Handler = Callable[[int, Any], Any]


class HandledSignals:
    """Watches the script's handlers until `stack` is closed.

    A training that stops after such a signal was interrupted, although its framework reports the
    same end as after early stopping.
    """

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._is_watching = False
        self._has_arrived = False

    def watch(self) -> None:
        """Takes effect once. By the first step, the other callbacks have set their handlers."""
        # Python lets no other thread set a handler.
        if self._is_watching or threading.current_thread() is not threading.main_thread():
            return
        self._is_watching = True
        for number in _STOP_SIGNALS:
            handler = signal.getsignal(number)
            is_own = getattr(handler, "__module__", None) == _early_signal.__name__
            if callable(handler) and not is_own and handler is not signal.default_int_handler:
                watcher = functools.partial(self._note, handler)
                signal.signal(number, watcher)
                self._stack.callback(_restore, number, watcher, handler)

    def has_reached_any_rank(self) -> bool:
        """Every rank has to call this."""
        return any(values_of_all_ranks(self._has_arrived))

    def _note(self, handler: _Handler, number: int, frame: Any) -> None:
        self._has_arrived = True
        handler(number, frame)


def _restore(number: int, watcher: _Handler, handler: _Handler) -> None:
    # The script may have installed another handler since.
    if signal.getsignal(number) is watcher:
        signal.signal(number, handler)
