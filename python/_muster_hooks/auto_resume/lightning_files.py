"""Keeps the files of a script's `ModelCheckpoint` as an undisturbed training would leave them."""

from __future__ import annotations

import json
import os
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from muster._best_model import values_of_all_ranks
from muster._identity import local_path
from muster._patches import replaced
from muster._ranks import is_first_in_replica

from .joining import copy_whole, portable

_PATH_KEYS = ("best_model_path", "kth_best_model_path", "last_model_path")


class OwnCheckpoints:
    """Watches one `ModelCheckpoint` with a local folder, until `stack` is closed.

    Args:
        journal: Where rank 0 notes each file before the callback writes it.
        superseded: The files of saves that will be repeated, which all callbacks share.
    """

    def __init__(
        self, callback: Any, journal: Path, superseded: set[str], stack: ExitStack
    ) -> None:
        self.callback = callback
        self.has_saved = False
        """Whether the callback has saved since the job's last checkpoint."""
        self.best_step: int | None = None
        self._journal = journal
        self._save, self._file_exists = callback._save_checkpoint, callback.file_exists
        self._superseded = superseded
        stack.enter_context(
            replaced(callback, _save_checkpoint=self._note_save, file_exists=self._is_taken)
        )

    def restore(self, state: dict[str, Any], folder: str, *, is_folder_given: bool) -> None:
        """Rewrites the callback's saved state for this node. Every rank has to call this.

        Lightning forgets the best scores if the folder differs. A default folder, which has a new
        version number at each start, therefore stays the old one. The files of a given folder,
        such as one with a timestamp, are copied to its successor.
        """
        callback = self.callback
        # The ranks get their paths from rank 0, whether or not they exist on their nodes.
        earlier = values_of_all_ranks(str(local_path(folder)))[0]
        if not is_folder_given:
            callback.dirpath = earlier

        names = set()

        def move(path: str) -> str:
            if not path or not Path(path).is_relative_to(state["dirpath"]):
                return path
            name = os.path.relpath(path, state["dirpath"])
            names.add(name)
            return os.path.join(callback.dirpath, name)

        state.update({key: move(state[key]) for key in _PATH_KEYS})
        state["best_k_models"] = {move(path): it for path, it in state["best_k_models"].items()}
        state["dirpath"] = callback.dirpath
        for name in names if is_first_in_replica() else []:
            source, target = Path(earlier, name), Path(callback.dirpath, name)
            if source.exists() and not target.exists():
                copy_whole(source, target)

    def _note_save(self, trainer: Any, path: str) -> None:
        if trainer.is_global_zero:
            with self._journal.open("a") as journal:
                journal.write(json.dumps([trainer.global_step, portable(str(path))]) + "\n")
        self._superseded.discard(portable(str(path)))
        self.has_saved = True
        if self.callback.monitor and str(path) == self.callback.best_model_path:
            self.best_step = trainer.global_step
        self._save(trainer, path)

    def _is_taken(self, path: str, trainer: Any) -> bool:
        """A repeated save replaces its own earlier file, instead of getting the suffix `-v1`."""
        exists = self._file_exists(path, trainer)
        is_superseded = trainer.strategy.broadcast(portable(str(path)) in self._superseded)
        return bool(exists and not is_superseded)


def written_after(journal: Path, step: int) -> set[str]:
    # A kill may have cut off the last line.
    lines = journal.read_text().split("\n")[:-1] if journal.exists() else []
    return {path for written, path in map(json.loads, lines) if written > step}
