"""Reports this process's stack on request, and the exception that ends it."""

from __future__ import annotations

import contextlib
import os
import sys
import threading
import traceback
from collections.abc import Callable
from types import TracebackType

from ._connection import Connection, Error

_MAX_FRAMES = 64
_MAX_MESSAGE_CHARS = 300
_FOLDER = os.path.dirname(os.path.dirname(__file__))
# contextlib runs the end of a checkpoint's block.
_INTERNAL_PREFIXES = (f"{_FOLDER}/muster/_", f"{_FOLDER}/_muster_hooks/", contextlib.__file__)


def serve_stacks(connection: Connection, rank: int, on_pause: Callable[[], None]) -> None:
    """Starts a thread that answers requests for the calling thread's stack."""
    training_thread = threading.get_ident()

    def serve() -> None:
        with contextlib.closing(connection), contextlib.suppress(Error, OSError):
            while True:
                if connection.receive()["reply"] == "pause":
                    on_pause()
                    continue
                stack = traceback.extract_stack(sys._current_frames().get(training_thread))
                connection.send({"stack": _format_frames(stack)})

    connection.send({"watch": rank})
    threading.Thread(target=serve, name="muster-stacks", daemon=True).start()


def report_exceptions(connection: Connection) -> None:
    """Reports the exception that ends this process, before its exit makes other ranks fail."""
    previous_hook = sys.excepthook

    def hook(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
        report(connection, error)
        previous_hook(kind, error, trace)

    sys.excepthook = hook


def report(connection: Connection, error: BaseException) -> None:
    frames = _format_frames(traceback.extract_tb(error.__traceback__))
    with contextlib.suppress(Error, OSError):
        connection.send(
            {"fault": describe(error) + "".join(f" at {frame}" for frame in frames[:1])}
        )


def describe(error: BaseException) -> str:
    """Shortens a long message in the middle, because its end often has the cause or the advice."""
    text, half = str(error).strip(), _MAX_MESSAGE_CHARS // 2
    if len(text) > _MAX_MESSAGE_CHARS:
        text = f"{text[:half].rsplit(' ', 1)[0]} ... {text[-half:].split(' ', 1)[-1]}"
    return f"{type(error).__name__}: {text}".removesuffix(": ")


def _format_frames(stack: traceback.StackSummary) -> list[str]:
    """Lists the innermost frame first, and omits folders because they differ between nodes."""
    visible = [
        frame for frame in reversed(stack) if not frame.filename.startswith(_INTERNAL_PREFIXES)
    ]
    return [
        f"{frame.name} ({os.path.basename(frame.filename)}:{frame.lineno})"
        for frame in visible[:_MAX_FRAMES]
    ]
