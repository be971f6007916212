"""Lets a program delete the default cache of `torch.compile`, although that is a link.

`shutil.rmtree` refuses links. Without the link, the program begins with an empty cache, as it
intends, and other jobs keep their kernels.
"""

from __future__ import annotations

import functools
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def attach(shutil: Any) -> None:
    remove = shutil.rmtree

    @functools.wraps(remove)
    def rmtree(path: Any, *arguments: Any, **keywords: Any) -> Any:
        if link := _link_at(path):
            return os.unlink(link)
        return remove(path, *arguments, **keywords)

    shutil.rmtree = rmtree


def _link_at(path: Any) -> str | None:
    """Returns the absolute form of a path, if it is a link of `muster_shim::kernels`."""
    try:
        link = os.path.abspath(os.fsdecode(path))
        is_named = link.startswith("/tmp/torchinductor_") or link.endswith("/.triton")
        return link if is_named and "/kernels/sha256-" in os.readlink(link) else None
    except (OSError, TypeError, ValueError):
        return None
