"""Commits the checkpoints of Lightning's Trainer.

callback = MusterCallback(muster.init(every=600))
trainer = lightning.Trainer(callbacks=[callback])
trainer.fit(model, data, ckpt_path=callback.resume_path)
"""

from __future__ import annotations

import warnings
from typing import Any

from lightning.fabric.utilities.data import _set_sampler_epoch, sized_len
from lightning.pytorch import Trainer, callbacks

from . import Checkpoint, Error
from ._callbacks import Schedule, capture_random_state, exit_if_stopping, restore_random_state

__all__ = ["MusterCallback"]

_MODEL_FILE = "last.ckpt"


class MusterCallback(callbacks.Checkpoint):
    """Takes the place of `ModelCheckpoint`, and resumes at the same batch and random state.

    It also saves when Muster requests a checkpoint, and at the end of the training.

    Args:
        resume: The result of `muster.init`.
        every_n_steps: The number of optimizer steps between checkpoints.
        every_n_epochs: The number of epochs between checkpoints.
        monitor: A logged metric. The checkpoint with its best value is pinned.
        mode: Whether the best value is the "min" or the "max".
    """

    def __init__(
        self,
        resume: Checkpoint | None,
        *,
        every_n_steps: int | None = None,
        every_n_epochs: int | None = 1,
        monitor: str | None = None,
        mode: str = "min",
    ) -> None:
        self.resume_path = resume and str(resume.path(_MODEL_FILE))
        """The `ckpt_path` for `trainer.fit`."""
        self._monitor = monitor
        self._schedule = Schedule(
            resume, every_n_steps=every_n_steps, every_n_epochs=every_n_epochs, mode=mode
        )
        self._progress = self._schedule.progress
        self._loader_states: list[Any] = []

    @property
    def best_model_path(self) -> str:
        """The checkpoint with the best value of `monitor`, which `ckpt_path="best"` loads."""
        return self._progress.best_path

    def on_load_checkpoint(self, trainer: Trainer, module: Any, checkpoint: Any) -> None:
        loop = checkpoint.get("loops", {}).get("fit_loop", {})
        self._loader_states = loop.get("state_dict", {}).get("combined_loader", [])

    def on_fit_start(self, trainer: Trainer, *_: Any) -> None:
        if not self.resume_path:
            # Lightning starts the first epoch's loader before `on_train_epoch_start`.
            self._progress.epoch_random_state = capture_random_state()
        elif str(trainer.ckpt_path) == self.resume_path:
            trainer.should_stop = self._progress.has_stopped_early
        else:
            raise Error(
                f"the job has a checkpoint of step {self._schedule.step}; "
                "call trainer.fit(..., ckpt_path=callback.resume_path)"
            )

    def on_train_start(self, trainer: Trainer, *_: Any) -> None:
        if self.resume_path:
            self._restore_position(trainer)
            self.resume_path = None
        # The last hooks of a batch or an epoch still precede the module's own hooks, validation or
        # schedulers, which a resumed training would skip. So save after the loops' own last parts.
        epochs, batches = trainer.fit_loop, trainer.fit_loop.epoch_loop

        def end_batch(*arguments: Any) -> None:
            type(batches).on_advance_end(batches, *arguments)
            self._after_batch(trainer)

        def end_epoch() -> None:
            # Otherwise Lightning omits ReduceLROnPlateau's step in an epoch that it has resumed.
            epochs._restarting = False
            type(epochs).on_advance_end(epochs)
            self._after_epoch(trainer)

        batches.on_advance_end, epochs.on_advance_end = end_batch, end_epoch

    def on_fit_end(self, trainer: Trainer, *_: Any) -> None:
        if self._monitor:
            self._schedule.distribute_best()

    def teardown(self, trainer: Trainer, *_: Any, **__: Any) -> None:
        for loop in (trainer.fit_loop, trainer.fit_loop.epoch_loop):
            vars(loop).pop("on_advance_end", None)

    def on_train_epoch_start(self, trainer: Trainer, *_: Any) -> None:
        if trainer.current_epoch > 0:
            self._progress.epoch_random_state = capture_random_state()

    def on_validation_end(self, trainer: Trainer, *_: Any) -> None:
        if trainer.state.fn == "fit" and not trainer.sanity_checking:
            self._record_score(trainer)

    def _after_batch(self, trainer: Trainer) -> None:
        loop = trainer.fit_loop.epoch_loop
        # Accumulated gradients are in no checkpoint.
        if trainer.global_step == self._schedule.step:
            return
        self._schedule.finish_step(trainer.global_step)
        self._progress.batches = loop.batch_progress.current.completed
        if not loop._is_training_done:
            self._save_if_due(trainer)

    def _after_epoch(self, trainer: Trainer) -> None:
        if not trainer.enable_validation:
            self._record_score(trainer)
        self._progress.has_stopped_early = trainer.should_stop
        is_last = (
            trainer.should_stop
            or trainer.current_epoch == trainer.max_epochs
            or 0 <= trainer.max_steps <= trainer.global_step
        )
        self._schedule.finish_epoch(trainer.current_epoch, is_last=is_last)
        self._save_if_due(trainer)

    def _record_score(self, trainer: Trainer) -> None:
        if self._monitor is None:
            return
        metrics = trainer.callback_metrics
        if self._monitor not in metrics:
            raise Error(
                f"monitor is {self._monitor!r}, but the module has logged only {sorted(metrics)}"
            )
        score = trainer.strategy.broadcast(float(metrics[self._monitor]))
        self._schedule.record_score(
            trainer.global_step, self._monitor, score, is_validation=trainer.enable_validation
        )

    def _save_if_due(self, trainer: Trainer) -> None:
        if self._schedule.is_due and not trainer.fast_dev_run:
            with self._schedule.save(_MODEL_FILE) as ckpt:
                trainer.save_checkpoint(ckpt.shared(_MODEL_FILE), weights_only=False)
        exit_if_stopping()

    def _restore_position(self, trainer: Trainer) -> None:
        loop, progress = trainer.fit_loop, self._progress
        loaders = loop._combined_loader.flattened
        # Lightning has already started the loaders, but before telling their samplers the epoch.
        for loader in loaders:
            _set_sampler_epoch(loader, progress.epochs)
        if len(self._loader_states) == len(loaders):
            loop._combined_loader._load_state_dicts(self._loader_states)
            fetcher = iter(loop._data_fetcher)
            is_whole_pass = all(sized_len(loader) == loop.max_batches for loader in loaders)
            if progress.batches == 0 and is_whole_pass:
                # End the finished pass, or a lazy sampler would apply its position to the next.
                next(fetcher, None)
        elif progress.batches:
            warnings.filterwarnings("ignore", "You're resuming from a checkpoint that ended before")
            restore_random_state(progress.epoch_random_state)
            fetcher = iter(loop._data_fetcher)
            for _ in range(progress.batches):
                next(fetcher, None)
            # Lightning adds the finished batches to this count.
            fetcher.fetched -= progress.batches
        if progress.batches == 0:
            # Start the next epoch as usual. With `max_steps`, Lightning would continue the last.
            loop.epoch_loop.restarting = loop._resuming_from_checkpoint = False
        restore_random_state(progress.random_state)
