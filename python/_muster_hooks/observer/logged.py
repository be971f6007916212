"""Passes the values that a framework logs to the shim, which records them as curves."""

from __future__ import annotations

import atexit
import functools
import numbers
import os
import threading
import time

from .. import channel, report_failure
from .hooks import is_from_signal_handler

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

# Fast steps share a message, which costs more than noting their values.
SEND_INTERVAL_SECONDS = 0.25
# With these limits, a message fits into a line of the shim. It warns of names above 256 bytes.
MAX_MESSAGE_VALUES = 100
MAX_NAME_CHARS = 260


class Logger:
    """Observes one framework. After the first failure, it does nothing."""

    def __init__(self, framework: str) -> None:
        self.last_step = 0
        self._framework = framework
        self._has_failed = False
        self._pending: list[tuple[int | None, str, float]] = []
        self._next_send = 0.0
        self._channel: channel.Channel | None = None
        self.lock = threading.RLock()
        """Keras calls its callbacks from several threads."""
        atexit.register(self._send_rest)
        os.register_at_fork(after_in_child=self._forget_parent)

    def after(self, owner: Any, name: str, observe: Callable[..., None]) -> None:
        """Calls `observe` with the result and the arguments after each call of a function."""
        original = getattr(owner, name)

        @functools.wraps(original)
        def observed(*arguments: Any, **options: Any) -> Any:
            result = original(*arguments, **options)
            if not self._has_failed:
                try:
                    observe(result, *arguments, **options)
                except Exception as error:
                    if is_from_signal_handler(error):
                        raise
                    self._fail(error)
            return result

        setattr(owner, name, observed)

    def log(self, step: int | None, values: Mapping[Any, Any], *, may_wait: bool = False) -> None:
        """Takes the numbers among `values`. Reading a tensor would wait for its device."""
        with self.lock:
            for name, value in values.items():
                if type(value) is float or isinstance(value, numbers.Real):
                    self._pending.append((step, name, value))  # type: ignore[arg-type]
            if step is not None:
                self.last_step = step
            if not may_wait or time.monotonic() >= self._next_send:
                self._send()

    def _send(self) -> None:
        pending, self._pending = self._pending, []
        self._next_send = time.monotonic() + SEND_INTERVAL_SECONDS
        # Processes that do not form a group all consider themselves the main one.
        if not pending or os.environ.get("LOCAL_RANK", "0") not in ("0", "-1"):
            return
        if self._channel is None:
            self._channel = channel.connect(channel.OPENING)
        # JSON has no number for `nan`.
        values = [(step, str(name)[:MAX_NAME_CHARS], repr(float(it))) for step, name, it in pending]
        for start in range(0, len(values), MAX_MESSAGE_VALUES):
            self._channel.send({"logged": values[start : start + MAX_MESSAGE_VALUES]})

    def _send_rest(self) -> None:
        try:
            if not self._has_failed:
                self._send()
        except Exception as error:
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        self._has_failed = True
        report_failure(self._framework, error)

    def _forget_parent(self) -> None:
        self._pending, self._channel, self.lock = [], None, threading.RLock()
