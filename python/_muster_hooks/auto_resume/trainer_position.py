"""Saves and restores a Trainer's place in its data.

The Trainer itself derives the place from the number of steps, which is right only for a data set
with a length, a sampler that is seeded with the epoch, and batches without randomness.
"""

from __future__ import annotations

import functools
import itertools
import math
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any, TypedDict

import torch
import transformers
from torch.utils.data import IterableDataset
from transformers.trainer_utils import has_length

from muster._best_model import values_of_all_ranks
from muster._patches import replaced

from .replay import RecordedLoader, SavedPass
from .workers import has_running_workers, start_workers, torch_loader


class SavedPosition(TypedDict):
    layout: list[Any]
    """The settings that divide the data into steps."""
    epoch: int
    steps: int
    """The finished steps of that epoch. If it is 0, `last_pass` is that of the previous epoch."""
    last_pass: SavedPass
    evaluations: list[str]
    """The names of the evaluation loaders whose persistent workers are running."""


class TrainerPosition:
    """Follows the Trainer's passes over its data until `stack` is closed.

    Args:
        after_replay: Restores the rest of the state, on which the replay may have had an effect.
    """

    def __init__(
        self,
        trainer: Any,
        saved: SavedPosition | None,
        after_replay: Callable[[], None],
        stack: ExitStack,
    ) -> None:
        self._trainer, self._after_replay, self._stack = trainer, after_replay, stack
        self._saved = saved if saved and self._is_usable(saved) else None
        self.is_replayed = self._saved is not None
        """Whether this object restores the position, instead of the Trainer."""
        self.batches: list[Any] = []
        """The batches that are fetched for the next step."""
        self._recorded: RecordedLoader | None = None
        self._iterator: Iterator[Any] | None = None
        self._epoch = self._first_step = 0
        self._is_recording = False
        self._is_between_passes = True
        self._has_own_epochs = False

        stack.callback(self._close)
        handler = trainer.callback_handler
        begin = functools.partial(self._begin_epoch, handler.on_epoch_begin)
        stack.enter_context(replaced(handler, on_epoch_begin=begin))
        fetch = functools.partial(self._fetch, trainer.get_batch_samples)
        stack.enter_context(replaced(trainer, get_batch_samples=fetch))
        if self._saved and hasattr(trainer, "_init_training_state"):
            start = functools.partial(self._start_at_saved, trainer._init_training_state)
            stack.enter_context(replaced(trainer, _init_training_state=start))
        elif self._saved:
            self._has_own_epochs = True

    def _close(self) -> None:
        """Ends a reference cycle, which would keep the model in memory after the training."""
        del self._after_replay

    def _is_usable(self, saved: SavedPosition) -> bool:
        trainer, name = self._trainer, "get_resumed_dataloader"
        is_usual = getattr(type(trainer), name, None) is getattr(transformers.Trainer, name, None)
        return is_usual and not trainer.args.ignore_data_skip and saved["layout"] == self._layout()

    def _layout(self) -> list[Any]:
        args, data = self._trainer.args, self._trainer.train_dataset
        rows = len(data) if has_length(data) else None
        return [args.train_batch_size, self._accumulated, args.dataloader_drop_last, rows]

    @property
    def _accumulated(self) -> int:
        return int(self._trainer.args.gradient_accumulation_steps)

    def _start_at_saved(self, start: Any, *arguments: Any, **options: Any) -> Any:
        position = start(*arguments, **options)
        saved = self._saved
        return (saved["epoch"], saved["steps"] * self._accumulated) if saved else position

    def save(self) -> SavedPosition | None:
        """Returns `None` if the position is not known, which leaves it to the Trainer."""
        if self._saved:
            return self._saved
        recorded = self._recorded
        last_pass = recorded.save() if recorded and self._is_recording else None
        if not recorded or not last_pass:
            return None

        epoch, steps = self._epoch, self._trainer.state.global_step - self._first_step
        trained = steps * self._accumulated
        length = len(recorded.loader) if has_length(recorded.loader) else math.inf
        has_ended = trained >= (recorded.batches if recorded.is_exhausted else length)
        if self._is_between_passes or has_ended:
            epoch, steps = epoch + 1, 0
        elif not steps or not 0 <= recorded.batches - trained <= self._accumulated:
            # A subclass fetches its batches in another rhythm.
            return None
        loaders = getattr(self._trainer, "_eval_dataloaders", {})
        return SavedPosition(
            layout=self._layout(),
            epoch=epoch,
            steps=steps,
            last_pass=last_pass,
            evaluations=[name for name, it in loaders.items() if has_running_workers(it)],
        )

    def _begin_epoch(self, call_callbacks: Any, *arguments: Any, **options: Any) -> Any:
        loader = self._trainer.callback_handler.train_dataloader
        self._is_between_passes, self._iterator = True, None
        is_first = not self._recorded or self._recorded.loader is not loader
        if is_first:
            self._recorded = RecordedLoader(loader, self._accumulated)
            self._stack.callback(self._recorded.close)
        assert self._recorded
        saved = self._saved
        if saved:
            self._start_evaluation_workers(saved["evaluations"])
        if saved and not saved["steps"]:
            self._resume_between_passes(self._recorded, saved)

        # Among them is the callback that saves.
        control = call_callbacks(*arguments, **options)

        step = self._trainer.state.global_step
        self._is_between_passes, self._is_recording, self._first_step = False, True, step
        if saved:
            self._epoch, self._first_step = saved["epoch"], step - saved["steps"]
        elif is_first:
            steps = math.ceil(len(loader) / self._accumulated) if has_length(loader) else 0
            self._epoch, skipped = divmod(step, steps or step + 1)
            # The Trainer skips these steps with a loader of its own.
            self._is_recording = not skipped
        else:
            self._epoch += 1
        if self._is_recording and not (saved and saved["steps"]):
            self._recorded.prepare_pass()
        return control

    def _start_evaluation_workers(self, names: list[str]) -> None:
        """Otherwise the next evaluation would draw a seed for them, unlike in the first run."""
        data = self._trainer.eval_dataset
        for name in names:
            if isinstance(data, dict) and name in data:
                start_workers(self._trainer.get_eval_dataloader(name))
            elif data is not None and not isinstance(data, dict):
                start_workers(self._trainer.get_eval_dataloader())

    def _resume_between_passes(self, recorded: RecordedLoader, saved: SavedPosition) -> None:
        _set_epoch(recorded.loader, saved["epoch"] - 1)
        # The loaders of Accelerate communicate.
        must_replay = any(values_of_all_ranks(recorded.leaves_state_in_workers(saved["last_pass"])))
        recorded.resume_after(saved["last_pass"], must_replay=must_replay)
        self._after_replay()

    def _fetch(self, fetch: Any, iterator: Any, *arguments: Any, **options: Any) -> Any:
        if self._iterator is None:
            self._iterator = self._open_pass(iterator)
        result = fetch(self._iterator, *arguments, **options)
        self.batches = result[0]
        return result

    def _open_pass(self, iterator: Iterator[Any]) -> Iterator[Any]:
        recorded, saved = self._recorded, self._saved
        self._saved = None
        if not recorded or not self._is_recording:
            return iterator
        if saved and saved["steps"]:
            return itertools.chain(self._replay(recorded, saved), recorded)
        if self._has_own_epochs:
            # An older Trainer takes every resumed pass without a length for the first.
            _set_epoch(recorded.loader, self._epoch)
            if saved and not has_length(recorded.loader):
                iterator = iter(recorded.loader)
        recorded.iterator = iterator
        return recorded

    def _replay(self, recorded: RecordedLoader, saved: SavedPosition) -> Iterator[Any]:
        """Returns the batches that had been fetched for the next step."""
        loader, last_pass = recorded.loader, saved["last_pass"]
        has_index = hasattr(loader, "dataset") and not isinstance(loader.dataset, IterableDataset)
        # A dispatcher takes a batch for each rank, which Accelerate does not count when it skips.
        can_skip = has_index and type(loader).__name__ != "DataLoaderDispatcher"
        skipped = recorded.skippable(last_pass) if can_skip else 0
        recorded.prepare_pass(last_pass)
        if skipped:
            # The following passes have to find the loader's own workers running.
            start_workers(loader)
            recorded.restore(last_pass["start"])
        _set_epoch(loader, saved["epoch"])
        if skipped:
            loader = _skipping(loader, skipped, draws_seed=not last_pass["reuses_workers"])
            _set_epoch(loader, saved["epoch"])

        recorded.iterator = iter(loader)
        fetched = last_pass["batches"] - saved["steps"] * self._accumulated
        batches = recorded.replay(fetched, skipped)
        recorded.restore(last_pass["end"])
        self._after_replay()
        # The iterator must not keep a batch on its device for the rest of the epoch.
        return (batches.pop(0) for _ in range(len(batches)))


def _skipping(loader: Any, batches: int, *, draws_seed: bool) -> Any:
    skipping = transformers.trainer.skip_first_batches(loader, batches)
    base = torch_loader(skipping)
    # Its workers serve only this pass. `DataLoader` forbids the assignment.
    vars(base)["persistent_workers"] = False
    if not draws_seed:
        base.generator = torch.Generator()
    return skipping


def _set_epoch(loader: Any, epoch: int) -> None:
    """Does what the Trainer does before each pass."""
    sampler = getattr(getattr(loader, "batch_sampler", None), "batch_sampler", None)
    for part in (loader, sampler):
        if part is not None and hasattr(part, "set_epoch"):
            part.set_epoch(epoch)
