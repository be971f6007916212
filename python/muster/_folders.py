"""The folders of a job's checkpoints, which follow what the coordinator has committed.

Several processes do this at once, and any may die on the way: every step can be repeated.
"""

from __future__ import annotations

import errno
import os
import re
import shutil
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

_NAME = re.compile(r"(?:\.staging-|\.unused-)?step-(\d+)-g(\d+)")
# EEXIST: a link on the way leads nowhere.
_AWAY = (errno.ENOENT, errno.EEXIST, errno.EIO, errno.ENODEV, errno.ENOTCONN, errno.ESTALE)


@dataclass(frozen=True, order=True)
class CheckpointId:
    generation: int
    step: int

    def __str__(self) -> str:
        return f"step-{self.step:08}-g{self.generation}"


@dataclass(frozen=True)
class Folders:
    root: Path

    def staging(self, checkpoint: CheckpointId) -> Path:
        return self.root / f".staging-{checkpoint}"

    def unused(self, checkpoint: CheckpointId) -> Path:
        """For a step that is saved a second time."""
        return self.root / f".unused-{checkpoint}"

    def publish(self, checkpoint: CheckpointId) -> Path:
        """Gives a committed checkpoint its name, unless another process has."""
        folder = self.root / str(checkpoint)
        with suppress(OSError):
            self.staging(checkpoint).rename(folder)
        return folder

    def has_checkpoints(self) -> bool:
        with suppress(OSError):
            return any(_NAME.fullmatch(entry.name) for entry in self.root.iterdir())
        return False

    def is_missing(self) -> bool:
        """Makes the folder. Answers whether that fails as it does while a file system is away."""
        try:
            self.root.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            return error.errno in _AWAY
        return False

    def point_latest_at(self, checkpoint: CheckpointId) -> None:
        link = self.root / f".latest-{os.urandom(8).hex()}"
        # It is for people. Not every file system has links.
        with suppress(OSError):
            link.symlink_to(str(checkpoint))
            link.replace(self.root / "latest")

    def uncommitted_since(self, kept: list[CheckpointId], before: CheckpointId) -> list[Path]:
        """Returns the uncommitted folders that no kept checkpoint supersedes, oldest first."""
        return [
            entry
            for found, entry in self._entries()
            if found < before
            and all(found >= checkpoint for checkpoint in kept)
            and (
                entry == self.unused(found) or (entry == self.staging(found) and found not in kept)
            )
        ]

    def prune(self, kept: list[CheckpointId], before: CheckpointId, spare: list[Path]) -> None:
        """Deletes what is neither kept nor spared. From `before` on, others may be writing."""
        for checkpoint in kept:
            self.publish(checkpoint)
        for found, entry in self._entries():
            is_obsolete = found not in kept or entry == self.unused(found)
            if found < before and is_obsolete and entry not in spare:
                shutil.rmtree(entry, ignore_errors=True)

    def _entries(self) -> list[tuple[CheckpointId, Path]]:
        return sorted(
            (CheckpointId(generation=int(match[2]), step=int(match[1])), entry)
            for entry in self.root.iterdir()
            if (match := _NAME.fullmatch(entry.name))
        )
