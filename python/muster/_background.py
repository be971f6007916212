"""Waits for the futures of a checkpoint, and finishes it off the training thread."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from typing import Any, NoReturn

from ._connection import Error

_THREAD_NAME = "muster-checkpoint"
_exit_immediately = os._exit


class Futures:
    """The futures that write the files of one checkpoint."""

    def __init__(self) -> None:
        self._futures: list[Any] = []
        self._completed: list[Any] = []
        self._is_abandoned = False
        self._changed = threading.Condition()

    def __bool__(self) -> bool:
        return bool(self._futures)

    def add(self, future: Any) -> None:
        # With a stager, dcp.async_save returns an object that holds two futures.
        future = getattr(future, "upload_completion", future)
        if not hasattr(future, "add_done_callback"):
            raise TypeError(
                f"wait_for() needs a future, not {type(future).__name__}; pass the result of "
                "dcp.async_save() or Executor.submit(), or a torch.futures.Future"
            )
        self._futures.append(future)
        future.add_done_callback(self._on_completed)

    def _on_completed(self, future: Any) -> None:
        with self._changed:
            self._completed.append(future)
            self._changed.notify_all()

    def abandon(self) -> None:
        """Ends the wait, because the generation has ended."""
        with self._changed:
            self._is_abandoned = True
            self._changed.notify_all()

    def wait(self, timeout: float) -> None:
        """Raises the exception of the first future that fails, or `Error` after the timeout."""
        try:
            self._wait(timeout)
        finally:
            # A future may hold a copy of the model, and the script may keep its checkpoint object.
            self._futures, self._completed = [], []

    def _wait(self, timeout: float) -> None:
        deadline = time.monotonic() + timeout
        for _ in self._futures:
            with self._changed:
                self._changed.wait_for(
                    lambda: self._completed or self._is_abandoned, deadline - time.monotonic()
                )
                if not self._completed:
                    raise Error(
                        "the generation has ended"
                        if self._is_abandoned
                        else f"a future has not completed within {timeout:g} s; "
                        "if saving takes longer, raise the timeout of muster.init()"
                    )
                future = self._completed.pop()
            if hasattr(future, "result"):
                future.result()
            else:
                future.wait()


def start(finish: Callable[[], None]) -> threading.Thread | None:
    """Runs `finish` in a thread that the exit of the process waits for."""
    if not threading.main_thread().is_alive():
        # This is an exit handler, so the interpreter would not wait for another thread.
        finish()
        return None
    os._exit = _exit_after_checkpoint
    thread = threading.Thread(target=finish, name=_THREAD_NAME, daemon=False)
    thread.start()
    return thread


def _exit_after_checkpoint(status: int) -> NoReturn:
    """Replaces `os._exit`, with which many scripts skip the teardown of their process groups.

    A call from another thread, such as a watchdog, still exits immediately. So does a call in a
    forked process, which inherits no threads.
    """
    try:
        if threading.current_thread() is threading.main_thread():
            for thread in threading.enumerate():
                if thread.name == _THREAD_NAME:
                    thread.join()
    finally:
        _exit_immediately(status)
