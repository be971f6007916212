"""Writes the large files of a periodic save in a thread, from copies in memory."""

from __future__ import annotations

import traceback
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

import torch

from muster._ranks import Ranks

from .state_copy import CannotCopy, StateCopies


class BackgroundWriter:
    """Collects the writes of one save at a time, and then runs them."""

    def __init__(self, ranks: Ranks) -> None:
        self._ranks = ranks
        self._copies = StateCopies()
        self._writes: list[Callable[[], None]] = []
        self._running: list[Future[None]] = []
        self._has_explained = False

    def save(self, state: Any, path: Path) -> None:
        """Like `torch.save`. It writes the file at once if the state cannot be copied."""
        # The previous save may have outlasted its timeout.
        wait(self._running)
        try:
            rebuild = self._copies.take(state, path.parent)
        except CannotCopy as reason:
            self.explain_pause(str(reason))
        else:
            self.add(lambda: torch.save(rebuild(), path))
            return
        # The exception would keep the pickled state in memory during the write.
        torch.save(state, path)

    def add(self, write: Callable[[], None]) -> None:
        self._writes.append(write)

    def explain_pause(self, reason: str) -> None:
        """Says once why the training has to wait for a write."""
        if not self._has_explained:
            self._has_explained = True
            self._ranks.warn(f"the training waits while its checkpoints are written: {reason}")

    def start(self, finish: Callable[[], None]) -> Future[None] | None:
        """Runs the writes, and then `finish`. Returns `None` if there were none to wait for."""
        writes, self._writes = self._writes, []
        if not writes:
            self._copies.release()
            finish()
            return None

        def run() -> None:
            try:
                for write in writes:
                    write()
            except Exception as error:
                release_frames(error)
                raise
            finally:
                self._copies.release()
            finish()

        executor = ThreadPoolExecutor(1, "muster-save")
        self._running = [executor.submit(run)]
        executor.shutdown(wait=False)
        return self._running[0]

    def discard(self) -> None:
        """Drops the writes of a save that has failed."""
        self._writes = []
        wait(self._running)
        self._copies.release()


def release_frames(error: BaseException | None) -> None:
    """Closes the file of a failed write, whose space would stay in use after its deletion."""
    while error:
        traceback.clear_frames(error.__traceback__)
        error = error.__context__
