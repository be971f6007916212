"""Looks at other threads without starting the garbage collector at a bad moment."""

from __future__ import annotations

import gc
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType
    from typing import TypeVar

    Result = TypeVar("Result")


def current_frames() -> dict[int, FrameType]:
    """Python 3.11 before 3.11.9 can deadlock if it collects garbage during this call."""
    if (3, 11) <= sys.version_info < (3, 11, 9):
        return without_gc(sys._current_frames)
    return sys._current_frames()


def without_gc(function: Callable[[], Result]) -> Result:
    """Calls a function while the garbage collector is paused."""
    if not gc.isenabled():
        return function()
    gc.disable()
    try:
        return function()
    finally:
        gc.enable()
