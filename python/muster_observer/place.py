"""Describes where a thread is, by file, line and function only."""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType
    from typing import Any

MUSTER_FOLDER = os.path.dirname(os.path.dirname(__file__))
SYSTEM_PREFIXES = (f"{os.path.dirname(os.__file__)}/", f"{MUSTER_FOLDER}/", "<frozen ")
LIBRARY_FOLDERS = ("/site-packages/", "/dist-packages/", "/torchinductor_", "<eval_with_key>")
DECORATORS = ("wrapper", "wrapped", "wrapped_func", "inner", "decorate_context", "compile_wrapper")
# The files from which a thread waits for a collective.
WAITING_FILES = ("/torch/distributed/", "/torch/autograd/", "/torch/nn/parallel/")


def is_users(file: str) -> bool:
    return not file.startswith(SYSTEM_PREFIXES) and not any(it in file for it in LIBRARY_FOLDERS)


def may_wait_for_collective(frame: FrameType) -> bool:
    file = frame.f_code.co_filename
    return any(part in file for part in WAITING_FILES) or file.endswith("/torch/_ops.py")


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
    frames = stack_of(innermost)
    files = [frame.f_code.co_filename for frame in frames]

    own = [index for index, file in enumerate(files) if is_users(file)]
    # A program such as a framework's own command has no code of the user.
    installed = [
        index
        for index, file in enumerate(files)
        if "/torch/" not in file and any(folder in file for folder in LIBRARY_FOLDERS)
    ]
    position = (own or installed or [0])[0]
    calls = [frame.f_code.co_name for frame in reversed(frames[:position])]
    public = [name for name in calls if name[0] not in "_<" and name not in DECORATORS]
    is_loading = any(file.endswith("/torch/utils/data/dataloader.py") for file in files)
    return {
        "line": f"{os.path.basename(files[position])}:{frames[position].f_lineno}",
        "call": public[0] if public and not is_loading else None,
        "is_loading": is_loading,
    }
