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
from ._callbacks import BEST_PIN, exit_if_stopping, is_lost, ranks

__all__ = ["MusterCallback"]

_FOLDER = "trainer"


class MusterCallback(TrainerCallback):
    """Turns every save of the Trainer into a checkpoint, and pins the best one.

    It also saves when Muster requests a checkpoint, and at the end of the training.

    Args:
        trainer: The Trainer to which this callback is added.
        resume: The result of `muster.init`.
    """

    def __init__(self, trainer: Trainer, resume: Checkpoint | None) -> None:
        self.resume_path = resume and str(resume.path(f"{_FOLDER}/checkpoint-{resume.step}"))
        """The argument for `trainer.train`."""
        self._trainer = trainer
        self._saved_step = resume.step if resume else 0
        self._is_requested = False
        self._values: dict[str, float] = {}
        self._output_dir = trainer.args.output_dir
        self._write_checkpoint = trainer._save_checkpoint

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
        if self.resume_path and _has_finished(Path(self.resume_path), state.max_steps):
            # The Trainer would run one more step before it checks whether to stop.
            control.should_training_stop = True
            self._trainer.get_batch_samples = lambda *_, **__: ([], None)

    def on_log(self, args: Any, state: Any, control: Any, **event: Any) -> None:
        if "loss" in event["logs"]:
            self._values = {"loss": float(event["logs"]["loss"])}

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        step(state.global_step, **self._values)
        self._is_requested = should_save()

    def on_step_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        # Requests are served this late because a resumed Trainer does not repeat the evaluation
        # that follows a step, and restores the random state at this point.
        if self._is_requested:
            self._save_now()
        exit_if_stopping()

    on_epoch_begin = on_step_begin

    def on_save(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        args.output_dir = self._output_dir

    def on_train_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        has_loaded_best = args.load_best_model_at_end and state.best_model_checkpoint
        if state.global_step > self._saved_step and not has_loaded_best:
            self._save_now()
        for name in ("_save_checkpoint", "get_batch_samples"):
            vars(self._trainer).pop(name, None)
        self.resume_path = None

    def _save_now(self) -> None:
        self._save(self._trainer.model_wrapped, None)
        self._trainer.args.output_dir = self._output_dir

    def _save(self, *arguments: Any, **options: Any) -> None:
        trainer, state = self._trainer, self._trainer.state
        previous_best = state.best_model_checkpoint
        self._is_requested, self._saved_step = False, state.global_step
        with checkpoint(state.global_step) as ckpt:
            folder = str(ckpt.shared(_FOLDER))
            trainer._get_output_dir = lambda *_, **__: folder
            try:
                self._write_checkpoint(*arguments, **options)
            finally:
                del trainer._get_output_dir
            trainer.accelerator.wait_for_everyone()
            is_best = state.best_model_checkpoint != previous_best
            if is_best:
                ckpt.pin(BEST_PIN)
        if is_best and is_lost(ckpt):
            state.best_model_checkpoint = previous_best
        # Until `on_save`, for integrations that upload `output_dir/checkpoint-N` in that event.
        trainer.args.output_dir = folder


def _has_finished(folder: Path, max_steps: int) -> bool:
    """Whether the saved training has reached `max_steps`, or was stopped before its own limit."""
    saved = json.loads((folder / "trainer_state.json").read_bytes())
    control = saved["stateful_callbacks"]["TrainerControl"]["args"]
    has_stopped_early = (
        control["should_training_stop"] and saved["global_step"] < saved["max_steps"]
    )
    return bool(has_stopped_early or saved["global_step"] >= max_steps)
