"""Says when a disk is too small for the checkpoints that a training keeps."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from ._connection import Message


def space_warning(checkpoint: Path, kept: int, settings: Message) -> str | None:
    """Assumes that later checkpoints are as large as this one. `kept` includes it."""
    try:
        size = sum(path.stat().st_size for path in checkpoint.rglob("*") if path.is_file())
        free = shutil.disk_usage(checkpoint).free
    except OSError:
        return None
    if size == 0:
        return None

    keep = settings["keep"]
    if max_bytes := settings.get("max_bytes"):
        keep = max(1, min(keep, max_bytes // size))
    # The oldest checkpoint is deleted only after the next one is committed.
    room = kept + free // size
    if room > max(keep, kept):
        return None

    advice = "free some space, or use another folder"
    if room > 1:
        advice = f"pass keep={room - 1} to muster.init(), or free some space"
    return (
        f"the disk of {checkpoint.parent} has room for {room} of the {max(keep, kept) + 1} "
        f"checkpoints of {size / 1e6:.1f} MB that keep={settings['keep']} needs, including the one "
        f"that is being written, so a later save will fail; {advice}"
    )


def disk_full_advice(root: Path, kept: int) -> str:
    advice = "free some space"
    if kept > 1:
        job = os.environ.get("MUSTER_JOB", "JOB")
        advice += (
            f", resume with a `keep` below {kept}, or remove checkpoints with "
            f"`muster checkpoints rm {job} STEP`"
        )
    return f"the disk of {root} is full, and no committed checkpoint was deleted; {advice}"
