"""Describes where a thread is, by file, line and function only."""

from __future__ import annotations

import os
from collections import deque
from time import time_ns

from .. import FOLDER

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType
    from typing import Any

    # A file, a line number and a function.
    Line = tuple[str, int, str]

SYSTEM_PREFIXES = (f"{os.path.dirname(os.__file__)}/", f"{FOLDER}/", "<frozen ")
LIBRARY_FOLDERS = ("/site-packages/", "/dist-packages/", "/torchinductor_", "<eval_with_key>")
DECORATORS = ("wrapper", "wrapped", "wrapped_func", "inner", "decorate_context", "compile_wrapper")
# The files from which a thread waits for a collective.
WAITING_FILES = ("/torch/distributed/", "/torch/autograd/", "/torch/nn/parallel/")
# The files that call a process group, for the program and for the constructor of DDP.
DISTRIBUTED_FILES = ("/torch/distributed/distributed_c10d.py", "/torch/distributed/utils.py")
# The host can be this many backward passes ahead of a collective that does not end.
KEPT_BACKWARD_CALLS = 1024


def is_users(file: str) -> bool:
    return not file.startswith(SYSTEM_PREFIXES) and not any(it in file for it in LIBRARY_FOLDERS)


def may_wait_for_collective(frame: FrameType) -> bool:
    file = frame.f_code.co_filename
    return any(part in file for part in WAITING_FILES) or file.endswith("/torch/_ops.py")


def is_in_distributed_call(frame: FrameType) -> bool:
    return frame.f_code.co_filename.endswith(DISTRIBUTED_FILES)


def stack_of(innermost: FrameType) -> list[FrameType]:
    frames = [innermost]
    while frames[-1].f_back is not None:
        frames.append(frames[-1].f_back)
    return frames


def is_launching(innermost: FrameType) -> bool:
    """Whether a thread runs torchrun's agent."""
    files = (frame.f_code.co_filename for frame in stack_of(innermost))
    return any("/torch/distributed/launcher/" in file for file in files)


def describe(innermost: FrameType) -> dict[str, Any]:
    """Returns a `muster_health::Place`."""
    return describe_lines(lines_of(innermost))


def lines_of(innermost: FrameType) -> list[Line]:
    return [(it.f_code.co_filename, it.f_lineno, it.f_code.co_name) for it in stack_of(innermost)]


def describe_lines(stack: list[Line]) -> dict[str, Any]:
    """Returns a `muster_health::Place` for a stack that begins with its innermost line."""
    files = [file for file, _, _ in stack]

    own = [index for index, file in enumerate(files) if is_users(file)]
    # A program such as a framework's own command has no code of the user.
    installed = [
        index
        for index, file in enumerate(files)
        if "/torch/" not in file and any(folder in file for folder in LIBRARY_FOLDERS)
    ]
    position = (own or installed or [0])[0]
    calls = [function for _, _, function in reversed(stack[:position])]
    public = [name for name in calls if name[0] not in "_<" and name not in DECORATORS]
    is_loading = any(file.endswith("/torch/utils/data/dataloader.py") for file in files)
    return {
        "line": f"{os.path.basename(files[position])}:{stack[position][1]}",
        "call": public[0] if public and not is_loading else None,
        "is_loading": is_loading,
    }


class BackwardCalls:
    """The latest backward passes, each with its start and the stack that has called it."""

    def __init__(self) -> None:
        self._calls: deque[tuple[int, list[Line]]] = deque(maxlen=KEPT_BACKWARD_CALLS)

    def note(self, innermost: FrameType) -> None:
        """Records that a backward pass begins, unless autograd's own thread runs it."""
        stack = lines_of(innermost)
        if stack[-1][0].endswith("/torch/autograd/function.py"):
            return
        # A training repeats one stack, so its entries share it.
        if self._calls and self._calls[-1][1] == stack:
            stack = self._calls[-1][1]
        self._calls.append((time_ns(), stack))

    def describe(self, issued_ns: int) -> dict[str, Any] | None:
        """Returns a `muster_health::Place` for the pass that has issued an operation at a time."""
        earlier = [stack for started, stack in self._calls.copy() if started <= issued_ns]
        return describe_lines(earlier[-1]) if earlier else None
