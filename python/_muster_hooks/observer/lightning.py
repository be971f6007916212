"""Observes what Lightning gives to its loggers and to its progress bar.

Only values that Lightning has already read from the device are taken. Computing them again could
also add a collective.
"""

from __future__ import annotations

import sys

from . import hooks
from .logged import Logger

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def attach(module: Any) -> None:
    """Takes the module of the logger connector, in either of Lightning's packages."""
    results = sys.modules[f"{module.__package__}.result"]
    connector = getattr(module, "_LoggerConnector", None) or module.LoggerConnector
    logger = Logger("Lightning")
    values = _Values(logger)
    logger.after(results._ResultCollection, "metrics", values.note_bar)
    logger.after(module, "convert_tensors_to_scalars", values.note_logged)
    logger.after(connector, "update_train_step_metrics", values.end_batch)
    logger.after(connector, "update_train_epoch_metrics", values.end_epoch)
    logger.after(connector, "update_eval_step_metrics", values.end_evaluation_batch)
    logger.after(connector, "update_eval_epoch_metrics", values.end_evaluation_loader)
    logger.after(connector, "log_eval_end_metrics", values.end_evaluation)
    logger.after(connector, "teardown", _end_run)


def _end_run(*_: Any) -> None:
    # Lightning also tears down while it handles an error or a signal.
    if sys.exc_info()[0] is None:
        hooks.note_end_of_training()


class _Values:
    """The values of the current batch or epoch."""

    def __init__(self, logger: Logger) -> None:
        self._logger = logger
        self._bar: dict[str, Any] = {}
        self._logged: dict[str, Any] = {}
        self._evaluated: dict[str, Any] = {}

    def note_bar(self, metrics: Any, *_: Any, **__: Any) -> None:
        self._bar = metrics["pbar"]

    def note_logged(self, scalars: Any, *_: Any, **__: Any) -> None:
        self._logged.update(scalars)

    def end_batch(self, _: Any, connector: Any) -> None:
        trainer = connector.trainer
        is_accumulating = (
            trainer.accumulate_grad_batches > 1 and trainer.fit_loop._should_accumulate()
        )
        if not is_accumulating:
            hooks.note_step(int(trainer.fit_loop.epoch_loop._batches_that_stepped) + 1)
            self._send(trainer, self._bar, may_wait=True)

    def end_epoch(self, _: Any, connector: Any) -> None:
        self._send(connector.trainer, self._bar)

    def end_evaluation_batch(self, *_: Any, **__: Any) -> None:
        # These count the batches of evaluations, which is another axis.
        self._logged.clear()

    def end_evaluation_loader(self, _: Any, connector: Any) -> None:
        if not connector.trainer.sanity_checking:
            self._evaluated.update(self._bar)

    def end_evaluation(self, _: Any, connector: Any, *__: Any, **___: Any) -> None:
        evaluated, self._evaluated = self._evaluated, {}
        self._send(connector.trainer, evaluated)

    def _send(self, trainer: Any, bar: dict[str, Any], *, may_wait: bool = False) -> None:
        values, self._logged = {**bar, **self._logged}, {}
        if not trainer.is_global_zero:
            return
        values.pop("step", None)
        step = trainer.fit_loop.epoch_loop._batches_that_stepped
        # While it fits, the count still lacks the current step. A new Trainer that only evaluates
        # is at step 0.
        step = step + 1 if trainer.state.fn == "fit" else step or self._logger.last_step
        self._logger.log(step, values, may_wait=may_wait)
