"""The object that a `with muster.checkpoint(step)` block receives."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING

from ._background import Futures
from ._connection import Error
from ._folders import MANIFESTS, CheckpointId

if TYPE_CHECKING:
    from ._saver import Saver

DEFAULT_PIN = "pinned"


class NewCheckpoint:
    """A checkpoint that is being written.

    The paths that it hands out stay valid for as long as the checkpoint is kept.
    """

    def __init__(
        self, step: int, folder: Path, saver: Saver, checkpoint: CheckpointId | None
    ) -> None:
        self.step = step
        self._folder = folder
        self._saver = saver
        self._id = checkpoint
        self._own: list[Path] = []
        self._shared: list[Path] = []
        self._futures = Futures()
        # A callback sets this for a requested checkpoint, whose files no script expects.
        self._prefers_background = False
        # Whether the weights were finite when the block began, if they are observed.
        self._weights: str | None = None
        self._is_open = True
        self._is_committed = False

    @property
    def committed(self) -> bool:
        """After the block: whether the files are known to be in a committed checkpoint.

        If the checkpoint is being finished in the background, this waits for the outcome.
        """
        if self._saver._current is self:
            self._saver.wait()
        return self._is_committed

    def path(self, name: str) -> Path:
        """Where to write a file or folder that no other rank writes."""
        self._own.append(self._prepare_path(name))
        return self._own[-1]

    def shared(self, name: str) -> Path:
        """Where to write what all ranks save together, as with torch.distributed.checkpoint.

        Every rank has to call it. All files have to be complete when any rank has left the block
        and its futures have completed.
        """
        self._shared.append(self._prepare_path(name))
        return self._shared[-1]

    def wait_for(self, future: object) -> None:
        """Delays the commit until a future has completed. The block itself does not wait.

        Args:
            future: A future of `concurrent.futures` or torch, or the result of `dcp.async_save`.
        """
        if not self._is_open:
            raise Error("the checkpoint's block has ended; call wait_for() inside it")
        self._futures.add(future)

    def pin(self, name: str = DEFAULT_PIN) -> None:
        """Exempts this checkpoint from `keep` and `max_bytes`, if it is committed.

        The name moves here from the checkpoint that had it, together with the commit.
        """
        validate_pin_name(name)
        if self._id and (self._is_open or self.committed):
            self._saver.pin(self._id, name)

    def _prepare_path(self, name: str) -> Path:
        parts = Path(name).parts
        if not parts or parts[0] in ("/", MANIFESTS) or ".." in parts:
            raise ValueError(f"{name!r} is no name within a checkpoint, such as 'model.pt'")
        (self._folder / name).parent.mkdir(parents=True, exist_ok=True)
        return self._folder / name


def validate_pin_name(name: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9._-]{1,63}", name):
        raise ValueError(f"{name!r} is no name for a pin; use 1 to 63 letters, digits, '.-_'")
    return name
