"""Saves and restores Lightning's place in each of its training loaders."""

from __future__ import annotations

import functools
from contextlib import ExitStack
from typing import Any, TypedDict

from muster import _lightning_loops
from muster._callbacks import Progress
from muster._patches import replaced

from .generators import Generators, States
from .replay import RecordedLoader, SavedPass
from .workers import has_running_workers, start_workers


class SavedPosition(TypedDict):
    setup: tuple[int, States] | None
    """The epoch and the random states with which `train_dataloader` was last called."""
    batches: int
    passes: list[tuple[int, SavedPass | None]]
    """For each loader, the number of its pass within the epoch, and the record of that pass."""
    validations: list[bool]
    """For each validation loader, whether its persistent workers are running."""


class _Passes:
    """Stands in for one loader in Lightning's iterator, which restarts a short one in an epoch."""

    def __init__(self, loader: Any) -> None:
        self.recorded = RecordedLoader(loader)
        self.count = 0
        self.to_repeat: tuple[int, SavedPass | None] = (0, None)

    def __reduce__(self) -> tuple[Any, ...]:
        """A copy of the Trainer gets the loader itself."""
        return next, (iter([self.recorded.loader]),)

    def __len__(self) -> int:
        return len(self.recorded.loader)

    def __iter__(self) -> RecordedLoader:
        self.count += 1
        number, saved = self.to_repeat
        self.recorded.prepare_pass(saved if number == self.count else None)
        self.recorded.start_iterator()
        return self.recorded


class LightningPosition:
    """Follows the loaders of a `fit` until `stack` is closed."""

    def __init__(
        self, trainer: Any, package: Any, saved: SavedPosition | None, stack: ExitStack
    ) -> None:
        self._trainer, self._saved = trainer, saved
        self._loaders: list[_Passes] = []
        self._setup = saved["setup"] if saved else None
        self._is_restoring = self._setup is not None
        stack.callback(self._close)

        loop = trainer.fit_loop
        set_up = functools.partial(self._set_up, loop.setup_data)
        stack.enter_context(replaced(loop, setup_data=set_up))
        # Lightning creates the combined loader and starts it in one call.
        kind = package.utilities.CombinedLoader
        original = kind.__iter__

        def iterate(combined: Any) -> Any:
            if combined is not loop._combined_loader:
                return original(combined)
            with replaced(combined, _flattened=self._begin_epoch(combined.flattened)):
                return original(combined)

        kind.__iter__ = iterate
        stack.callback(setattr, kind, "__iter__", original)

    def _close(self) -> None:
        for passes in self._loaders:
            passes.recorded.close()
        self._loaders = []

    def _begin_epoch(self, loaders: list[Any]) -> list[_Passes]:
        known = [id(it.recorded.loader) for it in self._loaders]
        if known != list(map(id, loaders)):
            self._close()
            self._loaders = list(map(_Passes, loaders))
        for passes in self._loaders:
            passes.count = 0
        return self._loaders

    def _set_up(self, set_up: Any) -> None:
        """Lets a restarted process build the loaders as the last one did."""
        loop = self._trainer.fit_loop
        if self._is_restoring and self._setup:
            epoch, states = self._setup
            Generators({}).restore(states)
            with replaced(loop.epoch_progress.current, processed=epoch, completed=epoch):
                set_up()
            return
        if loop._combined_loader is None or loop._should_reload_train_dl:
            self._setup = self._trainer.current_epoch, Generators({}).capture()
        set_up()

    def save(self) -> SavedPosition:
        fetcher = self._trainer.fit_loop._data_fetcher
        return SavedPosition(
            setup=self._setup,
            batches=fetcher.fetched - len(getattr(fetcher, "batches", [])),
            passes=[(it.count, it.recorded.save()) for it in self._loaders],
            validations=list(map(has_running_workers, self._validation_loaders())),
        )

    def restore(self, progress: Progress, loader_states: list[Any]) -> None:
        """Moves the loaders to the saved batch, and restores the random state."""
        trainer, saved = self._trainer, self._saved
        self._is_restoring = False
        loaders = self._begin_epoch(trainer.fit_loop._combined_loader.flattened)
        replay = None
        if saved and not _lightning_loops.is_last_epoch(trainer):
            self._start_validation_workers(saved["validations"])
            if len(saved["passes"]) == len(loaders):
                replay = functools.partial(self._replay, saved)
            # Loaders that save their own state need no help.
            if replay and not progress.batches and len(loader_states) < len(loaders):
                self._resume_between_epochs(saved)
        _lightning_loops.restore_position(trainer, progress, loader_states, replay)

    def _start_validation_workers(self, were_running: list[bool]) -> None:
        """Otherwise the next validation would draw a seed for them, unlike in the first run."""
        trainer = self._trainer
        if not any(were_running) or not trainer.enable_validation:
            return
        trainer.validating = True
        trainer.fit_loop.epoch_loop.val_loop.setup_data()
        trainer.training = True
        for loader, was_running in zip(self._validation_loaders(), were_running):
            if was_running:
                start_workers(loader)

    def _resume_between_epochs(self, position: SavedPosition) -> None:
        for passes, (_, saved) in zip(self._loaders, position["passes"]):
            if saved:
                must_replay = passes.recorded.leaves_state_in_workers(saved)
                passes.recorded.resume_after(saved, must_replay=must_replay)

    def _replay(self, position: SavedPosition) -> None:
        """Begins the epoch again, and fetches the batches that it has had."""
        for passes, saved in zip(self._loaders, position["passes"]):
            passes.to_repeat = saved
        fetcher = iter(self._trainer.fit_loop._data_fetcher)
        # A `training_step` that takes `dataloader_iter` fetches through the wrapper.
        source = getattr(fetcher, "iterator_wrapper", fetcher)
        for _ in range(position["batches"]):
            next(source, None)
        for passes in self._loaders:
            if last_pass := passes.to_repeat[1]:
                passes.recorded.restore(last_pass["end"])
            passes.to_repeat = (0, None)

    def _validation_loaders(self) -> list[Any]:
        combined = self._trainer.fit_loop.epoch_loop.val_loop._combined_loader
        return [] if combined is None else list(combined.flattened)
