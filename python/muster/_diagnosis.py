"""Tells Muster where this process is when it is asked, and why it ends."""

from __future__ import annotations

import os
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import closing, suppress
from types import TracebackType

from ._connection import Connection, Error

_MOST_FRAMES = 64
_PRIVATE = os.path.join(os.path.dirname(__file__), "_")


def serve_stacks(connection: Connection, rank: int, on_pause: Callable[[], None]) -> None:
    """Answers with the stack of the calling thread, from another one."""
    trainer = threading.get_ident()

    def serve() -> None:
        with closing(connection), suppress(Error, OSError):
            while True:
                if connection.receive()["reply"] == "pause":
                    on_pause()
                    continue
                stack = traceback.extract_stack(sys._current_frames().get(trainer))
                connection.send({"stack": _frames(stack)})

    connection.send({"watch": rank})
    threading.Thread(target=serve, name="muster-stacks", daemon=True).start()


def report_exceptions(connection: Connection) -> None:
    """Reports the exception that ends this process, before other ranks fail for lack of it."""
    before = sys.excepthook

    def hook(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
        report(connection, error)
        before(kind, error, trace)

    sys.excepthook = hook


def report(connection: Connection, error: BaseException) -> None:
    frames = _frames(traceback.extract_tb(error.__traceback__))
    with suppress(Error, OSError):
        connection.send({"fault": describe(error) + "".join(f" at {one}" for one in frames[:1])})


def describe(error: BaseException) -> str:
    return f"{type(error).__name__}: {str(error)[:300]}".removesuffix(": ")


def _frames(stack: traceback.StackSummary) -> list[str]:
    """The innermost first. Without folders, which differ between nodes."""
    shown = [one for one in reversed(stack) if not one.filename.startswith(_PRIVATE)]
    return [
        f"{one.name} ({os.path.basename(one.filename)}:{one.lineno})"
        for one in shown[:_MOST_FRAMES]
    ]
