"""Commits the checkpoints of Keras's `fit`.

model.fit(inputs, targets, epochs=10, callbacks=[MusterCallback(muster.init(every=600))])
"""

from __future__ import annotations

import sys
import traceback
from typing import Any

import keras

from . import Checkpoint, Error
from ._best_model import values_of_all_ranks
from ._callbacks import (
    Schedule,
    capture_random_state,
    exit_if_stopping,
    ranks,
    restore_random_state,
)

__all__ = ["MusterCallback"]

_MODEL_FILE = "model.weights.h5"


class MusterCallback(keras.callbacks.Callback):
    """Saves the model and its optimizer, and resumes `fit` at the same batch and random state.

    It also saves when Muster requests a checkpoint, and at the end of the training. It has to be
    the last callback, so that a checkpoint includes what the others have changed.

    Args:
        resume: The result of `muster.init`.
        every_n_steps: The number of batches between checkpoints.
        every_n_epochs: The number of epochs between checkpoints.
        monitor: A metric such as "val_loss". The checkpoint with its best value is pinned.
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
        super().__init__()
        self._resume = resume
        self._monitor = monitor
        self._schedule = Schedule(
            resume, every_n_steps=every_n_steps, every_n_epochs=every_n_epochs, mode=mode
        )
        self._progress = self._schedule.progress
        self._has_seen_monitor = False
        self._train_function: Any = None
        """The model's own function, while finished batches are being skipped."""

    @property
    def best_model_path(self) -> str:
        """The weights with the best value of `monitor`, for `model.load_weights`."""
        return self._progress.best_path

    def on_train_begin(self, logs: Any = None) -> None:
        if not self._resume:
            return
        model, progress = self.model, self._progress
        if not model.built:
            raise Error("the model has no weights to restore yet; build it before calling fit()")
        if not model.optimizer.built:
            model.optimizer.build(model.trainable_variables)
        model.load_weights(self._resume.path(_MODEL_FILE))
        # Keras's BackupAndRestore overrides `initial_epoch` in the same way.
        has_finished = progress.has_stopped_early
        model._initial_epoch = self.params["epochs"] if has_finished else progress.epochs
        _advance_data(progress.epochs)

    def on_epoch_begin(self, epoch: int, logs: Any = None) -> None:
        progress = self._progress
        progress.epochs = epoch
        if self._resume:
            self._resume = None
            for variable, value in zip(self._own_variables(), progress.variables):
                variable.assign(value)
            if progress.batches:
                restore_random_state(progress.epoch_random_state)
                self._train_function = self.model.train_function
                self.model.train_function = self._skip_batch
                return
            self.model.reset_metrics()
            restore_random_state(progress.random_state)
        progress.epoch_random_state = capture_random_state()

    def on_train_batch_end(self, batch: int, logs: Any = None) -> None:
        progress, batches = self._progress, batch + 1
        if self._train_function:
            if batches >= progress.batches:
                self._stop_skipping()
            return
        values = {"loss": logs["loss"]} if logs and "loss" in logs else {}
        self._schedule.finish_step(self._schedule.step + batches - progress.batches, **values)
        progress.batches = batches
        # After the last batch, the checkpoint waits for the validation and the other callbacks.
        if not self.params["steps"] or batches < self.params["steps"]:
            self._save_if_due()

    def on_epoch_end(self, epoch: int, logs: Any = None) -> None:
        if self._train_function:
            self._stop_skipping()
        if self._monitor and logs and self._monitor in logs:
            self._has_seen_monitor = True
            # With torch, each rank may compute its own metrics, but all have to save together.
            score = values_of_all_ranks(float(logs[self._monitor]))[0]
            is_validation = self._monitor.startswith("val_")
            self._schedule.record_score(
                self._schedule.step, self._monitor, score, is_validation=is_validation
            )
        elif self._monitor and not self._has_seen_monitor:
            ranks().warn(f"monitor is {self._monitor!r}, but this epoch has only {sorted(logs)}")
        self._progress.has_stopped_early = self.model.stop_training
        is_last = self.model.stop_training or epoch + 1 == self.params["epochs"]
        self._schedule.finish_epoch(epoch + 1, is_last=is_last)
        self._save_if_due()

    def on_train_end(self, logs: Any = None) -> None:
        self._resume, self.model._initial_epoch = None, None
        if self._monitor:
            self._schedule.distribute_best()

    def _own_variables(self) -> list[Any]:
        """Seeds, statistics and metrics, which may differ between ranks."""
        model = self.model
        # Frozen weights are the same in all ranks, and may be large.
        small = [state for state in model.non_trainable_variables if len(state.shape) <= 1]
        return [*small, *model.metrics_variables]

    def _save_if_due(self) -> None:
        if self._schedule.is_due:
            self._progress.variables = [variable.numpy() for variable in self._own_variables()]
            with self._schedule.save(_MODEL_FILE) as ckpt:
                if ranks().rank == 0:
                    self.model.save_weights(ckpt.path(_MODEL_FILE))
        exit_if_stopping()

    def _skip_batch(self, *arguments: Any) -> Any:
        """Stands in for `train_function`, because `fit` cannot start within an epoch."""
        backend = keras.backend.backend()
        # With torch the function receives batches, and with the other backends an iterator.
        if backend != "torch":
            for _ in range(self._model.steps_per_execution):
                next(arguments[-1], None)
        return ({}, arguments[0]) if backend == "jax" else {}

    def _stop_skipping(self) -> None:
        self.model.train_function, self._train_function = self._train_function, None
        restore_random_state(self._progress.random_state)


def _advance_data(epochs: int) -> None:
    """Ends the finished epochs for the data, whose order depends on how many it has seen.

    Keras does not do so for `initial_epoch`, and does not pass the data to callbacks.
    """
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_code.co_name == "fit" and "epoch_iterator" in frame.f_locals:
            for _ in range(epochs):
                frame.f_locals["epoch_iterator"].data_adapter.on_epoch_end()
            return
    ranks().warn("with this version of Keras, shuffled data resumes in a different order")
