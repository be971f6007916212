"""Commits the checkpoints of Lightning's Trainer.

callback = MusterCallback(muster.init(every=600))
trainer = lightning.Trainer(callbacks=[callback])
trainer.fit(model, data, ckpt_path=callback.resume_path)
"""

from __future__ import annotations

from typing import Any

from lightning.pytorch import Trainer, callbacks

from . import Checkpoint, Error, _lightning_loops
from ._callbacks import Schedule, capture_random_state, exit_if_stopping
from ._gradient_order import GradientOrder
from ._lightning_loops import MODEL_FILE

__all__ = ["MusterCallback"]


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
        self.resume_path = resume and str(resume.path(MODEL_FILE))
        """The `ckpt_path` for `trainer.fit`."""
        self._resume = resume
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
        self._loader_states = _lightning_loops.loader_states(checkpoint)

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
        self._order = GradientOrder(trainer.strategy.model, self._resume)
        if self.resume_path:
            _lightning_loops.restore_position(trainer, self._progress, self._loader_states)
            self.resume_path = self._resume = None
        _lightning_loops.attach(
            trainer, lambda: self._after_batch(trainer), lambda: self._after_epoch(trainer)
        )

    def on_fit_end(self, trainer: Trainer, *_: Any) -> None:
        if self._monitor:
            self._schedule.distribute_best()

    def teardown(self, trainer: Trainer, *_: Any, **__: Any) -> None:
        _lightning_loops.detach(trainer)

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
        self._order.finish_step()
        self._schedule.finish_step(trainer.global_step)
        self._progress.batches = loop.batch_progress.current.completed
        if not loop._is_training_done:
            self._save_if_due(trainer)

    def _after_epoch(self, trainer: Trainer) -> None:
        if not trainer.enable_validation:
            self._record_score(trainer)
        self._progress.has_stopped_early = trainer.should_stop
        is_last = _lightning_loops.is_last_epoch(trainer)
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
            with self._schedule.save(MODEL_FILE) as ckpt:
                self._order.save(ckpt)
                trainer.save_checkpoint(ckpt.shared(MODEL_FILE), weights_only=False)
        exit_if_stopping()
