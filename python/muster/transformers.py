"""Commits the checkpoints of Hugging Face's Trainer.

callback = MusterCallback(trainer, muster.init(every=600))
trainer.add_callback(callback)
trainer.train(callback.resume_path)
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from transformers import Trainer, TrainerCallback

from . import Checkpoint, Error, checkpoint, should_save, step
from ._best_model import locate, locate_step, values_of_all_ranks
from ._callbacks import BEST_PIN, LateValues, exit_if_stopping, is_lost, ranks
from ._gradient_order import GradientOrder
from ._trainer_files import FOLDER, STATE_FILE, distribute_best, folder_of_step, resume_path

__all__ = ["MusterCallback"]

# What an evaluation says about itself instead of the model.
_TIMING_SUFFIXES = ("epoch", "_runtime", "_per_second", "_preparation_time", "_compilation_time")


class MusterCallback(TrainerCallback):
    """Turns every save of the Trainer into a checkpoint, and pins the best one.

    It also saves when Muster requests a checkpoint, and at the end of the training.

    Args:
        trainer: The Trainer to which this callback is added.
        resume: The result of `muster.init`.
    """

    def __init__(self, trainer: Trainer, resume: Checkpoint | None) -> None:
        self.resume_path = resume_path(resume)
        """The argument for `trainer.train`."""
        self._trainer = trainer
        self._resume = resume
        self._saved_step = resume.step if resume else 0
        self._is_requested = False
        self._values: dict[str, float] = {}
        self._logged_step: int | None = None
        self._late_values = LateValues()
        self._has_weights_of_step = False
        self._output_dir = trainer.args.output_dir
        self._write_checkpoint = trainer._save_checkpoint
        self._load_weights = trainer._load_best_model

    def on_train_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        if self.resume_path and state.global_step != self._saved_step:
            raise Error(
                f"the job has a checkpoint of step {self._saved_step}, but the Trainer starts "
                f"after step {state.global_step}; call trainer.train(callback.resume_path)"
            )
        if args.save_total_limit:
            ranks().warn("save_total_limit has no effect; pass `keep` to muster.init() instead")
        if args.save_only_model:
            ranks().warn("with save_only_model, a resumed training loses its optimizer's state")
        # No event precedes every save: with save_strategy="best", the decision follows the last.
        self._trainer._save_checkpoint = self._save
        self._trainer._load_best_model = self._load_best
        self._has_weights_of_step = True
        resume = self._resume if self.resume_path else None
        self._order = GradientOrder(self._trainer.model_wrapped, resume)
        self._restore_best(state)
        if self.resume_path and _has_finished(Path(self.resume_path), state.max_steps):
            # The Trainer would run one more step before it checks whether to stop.
            control.should_training_stop = True
            self._trainer.get_batch_samples = lambda *_, **__: ([], None)

    def on_log(self, args: Any, state: Any, control: Any, **event: Any) -> None:
        if "loss" in event["logs"]:
            self._values = {"loss": float(event["logs"]["loss"])}
            self._logged_step = state.global_step

    def on_evaluate(self, args: Any, state: Any, control: Any, **event: Any) -> None:
        if self._has_weights_of_step:
            metrics = event["metrics"].items()
            results = {name: it for name, it in metrics if not name.endswith(_TIMING_SUFFIXES)}
            self._late_values.report(state.global_step, results)

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._order.finish_step()
        step(state.global_step, **self._values)
        self._is_requested = should_save()

    def on_step_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        # Requests are served this late because a resumed Trainer does not repeat the evaluation
        # that follows a step, and restores the random state at this point.
        if self._is_requested:
            self._save_now(in_background=True)
        exit_if_stopping()

    on_epoch_begin = on_step_begin

    def on_save(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        args.output_dir = self._output_dir

    def on_train_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        has_loaded_best = args.load_best_model_at_end and state.best_model_checkpoint
        if state.global_step > self._saved_step and not has_loaded_best:
            self._save_now()
        for name in ("_save_checkpoint", "_load_best_model", "get_batch_samples"):
            vars(self._trainer).pop(name, None)
        self.resume_path = None

    def _restore_best(self, state: Any) -> None:
        """The Trainer forgets a best checkpoint whose stored path does not exist on this node."""
        best = state.best_model_checkpoint
        if self._resume and self.resume_path:
            saved = json.loads(Path(self.resume_path, STATE_FILE).read_bytes())
            best = saved["best_model_checkpoint"]
            # An old checkpoint may have a state from which the path is missing.
            if not best and (number := saved.get("best_global_step")):
                best = locate_step(number, folder_of_step(number), self._resume)

        best = next(filter(None, values_of_all_ranks(best)), None)
        if best and not state.best_model_checkpoint:
            ranks().warn(f"{Path(best).name} remains the best, although the Trainer ignored it")
        state.best_model_checkpoint = best and locate(best, self._resume)

    def _load_best(self) -> None:
        state = self._trainer.state
        stored = state.best_model_checkpoint
        state.best_model_checkpoint = distribute_best(stored, self._resume, self._load_weights)
        self._has_weights_of_step = False
        self._load_weights()

    def _save_now(self, *, in_background: bool = False) -> None:
        self._save(self._trainer.model_wrapped, None, in_background=in_background)
        self._trainer.args.output_dir = self._output_dir

    def _save(self, *arguments: Any, in_background: bool = False, **options: Any) -> None:
        trainer, state = self._trainer, self._trainer.state
        previous_best = state.best_model_checkpoint
        self._is_requested, self._saved_step = False, state.global_step
        # The Trainer logs after the end of a step, which was reported with the previous loss.
        if self._logged_step == state.global_step:
            self._late_values.report(state.global_step, self._values)
        with checkpoint(state.global_step) as ckpt:
            ckpt._prefers_background = in_background
            self._order.save(ckpt)
            folder = str(ckpt.shared(FOLDER))
            trainer._get_output_dir = lambda *_, **__: folder
            try:
                self._write_checkpoint(*arguments, **options)
            finally:
                del trainer._get_output_dir
            trainer.accelerator.wait_for_everyone()
            # The Trainer notices a new best checkpoint only on nodes that see rank 0's files.
            is_best = values_of_all_ranks(state.best_model_checkpoint != previous_best)[0]
            state.best_model_checkpoint = previous_best
            if is_best:
                state.best_model_checkpoint = f"{folder}/checkpoint-{state.global_step}"
                ckpt.pin(BEST_PIN)
        # An earlier model must not be loaded as the best, so `_load_best` fails if this is gone.
        if is_best and is_lost(ckpt) and not trainer.args.load_best_model_at_end:
            state.best_model_checkpoint = previous_best
        # Until `on_save`, for integrations that upload `output_dir/checkpoint-N` in that event.
        trainer.args.output_dir = folder


def _has_finished(folder: Path, max_steps: int) -> bool:
    """Whether the saved training has reached `max_steps`, or was stopped before its own limit."""
    saved = json.loads((folder / STATE_FILE).read_bytes())
    control = saved["stateful_callbacks"]["TrainerControl"]["args"]
    has_stopped_early = (
        control["should_training_stop"] and saved["global_step"] < saved["max_steps"]
    )
    return bool(has_stopped_early or saved["global_step"] >= max_steps)
