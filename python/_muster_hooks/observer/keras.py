"""Observes what `fit` of Keras 2.13 and later keeps in its history and shows in its bar."""

from __future__ import annotations

import weakref

from .logged import Logger

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# The values of batches are means since the start of the epoch, so a few of them show the curve.
MIN_BATCHES_PER_POINT = 10
POINTS_PER_EPOCH = 100


def attach(module: Any) -> None:
    """Takes the module with Keras's own callbacks."""
    logger = Logger("Keras")
    fit = _Fit(logger)
    logger.after(module.CallbackList, "on_epoch_begin", fit.begin_epoch)
    logger.after(module.CallbackList, "on_train_batch_end", fit.count_batch)
    logger.after(module.ProgbarLogger, "on_train_batch_end", fit.log_batch)
    logger.after(module.History, "on_epoch_end", fit.log_epoch)


class _Fit:
    """Counts the batches of a model over its epochs and its calls of `fit`."""

    def __init__(self, logger: Logger) -> None:
        self._logger = logger
        self._model: weakref.ref[Any] | None = None
        self._earlier_batches: int | None = None
        """Those before the current epoch. Unknown if a fit resumes with data of unknown length."""
        self._batches = 0
        self._next_logged_batch = 0
        self._interval = MIN_BATCHES_PER_POINT

    def begin_epoch(self, _: Any, callbacks: Any, epoch: int, logs: Any = None) -> None:
        # With JAX, the property `model` of Keras 3 copies the weights back into the model.
        model = vars(callbacks).get("_model", vars(callbacks).get("model"))
        length = (getattr(callbacks, "params", None) or {}).get("steps")
        if model is not None and self._model is not None and self._model() is model:
            self._earlier_batches = self._step(self._batches)
        else:
            self._model = None if model is None else weakref.ref(model)
            self._earlier_batches = int(epoch * (length or 0)) if length or not epoch else None
        self._batches = 0
        self._interval = max(MIN_BATCHES_PER_POINT, int(length or 0) // POINTS_PER_EPOCH)
        self._next_logged_batch = self._interval

    def count_batch(self, _: Any, callbacks: Any, batch: int, logs: Any = None) -> None:
        self._batches = batch + 1

    def log_batch(self, _: Any, bar: Any, batch: int, logs: Any = None) -> None:
        # Only a bar that shows the values has waited for the device. The last batch is logged
        # with its epoch.
        if batch + 1 < self._next_logged_batch or bar.verbose != 1 or batch + 1 == bar.target:
            return
        with self._logger.lock:
            if batch + 1 >= self._next_logged_batch:
                self._next_logged_batch = batch + 1 + self._interval
                scalars = {
                    name: float(value)
                    for name, value in (logs or {}).items()
                    if isinstance(value, float) or getattr(value, "shape", None) == ()
                }
                self._logger.log(self._step(batch + 1), scalars, may_wait=True)

    def log_epoch(self, _: Any, history: Any, epoch: int, logs: Any = None) -> None:
        self._logger.log(self._step(self._batches), logs or {})

    def _step(self, batches: int) -> int | None:
        return None if self._earlier_batches is None else self._earlier_batches + int(batches)
