"""Renames and deletes a job's checkpoint folders to match what the coordinator has committed.

Several processes do this concurrently and any of them may die, so every operation is idempotent.
"""

from __future__ import annotations

import errno
import os
import re
import shutil
import stat
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

MANIFESTS = ".muster"
_FOLDER_NAME = re.compile(r"(?:\.staging-|\.unused-)?step-(\d+)-g(\d+)(?:-r(\d+))?")
# mkdir fails with EEXIST if the path contains a dangling symbolic link.
_UNMOUNTED_ERRORS = (
    errno.ENOENT,
    errno.EEXIST,
    errno.EIO,
    errno.ENODEV,
    errno.ENOTCONN,
    errno.ESTALE,
)


@dataclass(frozen=True, order=True)
class CheckpointId:
    generation: int
    step: int
    revision: int = 0
    """How many checkpoints this generation had begun at the same step before."""

    @staticmethod
    def of_folder(name: str) -> CheckpointId | None:
        match = _FOLDER_NAME.fullmatch(name)
        return match and CheckpointId(int(match[2]), int(match[1]), int(match[3] or 0))

    def __str__(self) -> str:
        suffix = f"-r{self.revision}" if self.revision else ""
        return f"step-{self.step:08}-g{self.generation}{suffix}"


@dataclass(frozen=True)
class Folders:
    root: Path

    def staging(self, checkpoint: CheckpointId) -> Path:
        return self.root / f".staging-{checkpoint}"

    def unused(self, checkpoint: CheckpointId) -> Path:
        """Returns the folder for a save that cannot be committed, because its step is too low."""
        return self.root / f".unused-{checkpoint}"

    def publish(self, checkpoint: CheckpointId) -> Path:
        """Gives a committed checkpoint its final name, unless another process has done so.

        The staging name becomes a link, because the script may have kept paths that contain it.
        """
        folder, staging = self.root / str(checkpoint), self.staging(checkpoint)
        with suppress(OSError):
            if not staging.is_symlink():
                staging.rename(folder)
        with suppress(OSError):
            if folder.is_dir():
                staging.symlink_to(folder.name)
        return folder

    def locate(self, checkpoint: CheckpointId) -> Path:
        """Returns the folder of a checkpoint that may or may not be committed."""
        folder = self.root / str(checkpoint)
        return folder if folder.exists() else self.staging(checkpoint)

    def has_checkpoints(self) -> bool:
        with suppress(OSError):
            return any(_FOLDER_NAME.fullmatch(entry.name) for entry in self.root.iterdir())
        return False

    def is_missing(self) -> bool:
        """Tries to create the folder. Returns whether the error suggests a missing mount."""
        try:
            self.root.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            return error.errno in _UNMOUNTED_ERRORS
        return False

    def point_latest_at(self, checkpoint: CheckpointId) -> None:
        link = self.root / f".latest-{os.urandom(8).hex()}"
        # The link is only a convenience, and not every file system supports links.
        with suppress(OSError):
            link.symlink_to(str(checkpoint))
            link.replace(self.root / "latest")

    def uncommitted_since(self, kept: list[CheckpointId], before: CheckpointId) -> list[Path]:
        """Returns the uncommitted folders that no kept checkpoint supersedes, oldest first."""
        return [
            entry
            for found, entry in self._entries()
            if found < before
            and not entry.is_symlink()
            and all(found >= checkpoint for checkpoint in kept)
            and (
                entry == self.unused(found) or (entry == self.staging(found) and found not in kept)
            )
        ]

    def committed(self) -> list[tuple[CheckpointId, Path]]:
        """Returns the checkpoints that have their final names, oldest first."""
        return [(found, entry) for found, entry in self._entries() if entry.name == str(found)]

    def last_generation(self) -> int:
        return max((found.generation for found, _ in self._entries()), default=0)

    def prune(self, kept: list[CheckpointId], before: CheckpointId, spare: list[Path]) -> None:
        """Deletes what is neither kept nor spared. Newer folders may still be in use."""
        for checkpoint in kept:
            self.publish(checkpoint)
        for found, entry in self._entries():
            is_obsolete = found not in kept or entry == self.unused(found)
            if found < before and is_obsolete and entry not in spare:
                remove_folder(entry)
                # That call leaves the link of a staging name.
                with suppress(OSError):
                    entry.unlink()

    def _entries(self) -> list[tuple[CheckpointId, Path]]:
        return sorted(
            (found, entry)
            for entry in self.root.iterdir()
            if (found := CheckpointId.of_folder(entry.name))
        )


def remove_folder(path: Path) -> None:
    """Deletes as much of a folder as it can."""
    # On a network file system, this raises in spite of its option if another rank does the same.
    with suppress(OSError):
        shutil.rmtree(path, ignore_errors=True)


def files_below(path: Path, is_skipped: Callable[[Path], bool] = lambda _: False) -> Iterator[Path]:
    """Yields the files at or below a path. Unlike `rglob`, it raises for an unreadable folder."""
    try:
        mode = path.stat().st_mode
        entries = list(path.iterdir()) if stat.S_ISDIR(mode) else []
    except FileNotFoundError:
        return

    if stat.S_ISREG(mode):
        yield path
    for entry in entries:
        if not is_skipped(entry) and (not entry.is_symlink() or entry.is_file()):
            yield from files_below(entry, is_skipped)
