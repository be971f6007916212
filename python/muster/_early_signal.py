"""Lets a program survive the signal that announces its time limit.

The coordinator requests a checkpoint at the same time, so the handler has nothing else to do.
"""

from __future__ import annotations

import os
import signal
import threading
import time
from types import FrameType


def survive_early_signal() -> None:
    """Ignores the signal once, unless the program handles it itself."""
    name, due = os.environ.get("MUSTER_SIGNAL"), os.environ.get("MUSTER_SIGNAL_TIME")
    if not name or not due or threading.current_thread() is not threading.main_thread():
        return
    number, due_time = signal.Signals[f"SIG{name}"], int(due)
    previous = signal.getsignal(number)
    if previous not in (signal.SIG_DFL, signal.default_int_handler) or time.time() > due_time + 1:
        return

    def handle(_number: int, _frame: FrameType | None) -> None:
        signal.signal(number, previous)
        # An earlier signal has another purpose, such as stopping the gang.
        if time.time() < due_time - 1:
            os.kill(os.getpid(), number)

    signal.signal(number, handle)
