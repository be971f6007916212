"""`--auto-resume` for Hugging Face's Trainer and its subclasses."""

from __future__ import annotations

import copy
import functools
import inspect
import os
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import torch
import transformers
from transformers.trainer_callback import TrainerCallback

from muster import Error, NewCheckpoint
from muster._best_model import values_of_all_ranks
from muster._callbacks import capture_random_state, exit_if_stopping, restore_random_state
from muster._gradient_order import GradientOrder
from muster._identity import local_path
from muster._patches import replaced
from muster._trainer_files import FOLDER, distribute_best, folder_of_step, resume_path

from .. import at_program_start
from . import fingerprint, joining, supplement, support, trainer_background
from .changes import ModelChanges
from .joining import Training, portable
from .rates import LearningRates, groups_of
from .record import Facts
from .side_models import SideModels
from .signals import HandledSignals
from .step_check import StepCheck
from .step_sample import StepSample
from .trainer_position import TrainerPosition

_OLDEST_VERSION = (4, 46)
_METHODS = (
    "_save_checkpoint _load_rng_state _load_best_model _load_optimizer_and_scheduler "
    "_maybe_log_save_evaluate get_batch_samples"
)
# The number of steps and epochs is left out, so that a finished training can be extended.
_SETTINGS = (
    "seed data_seed learning_rate weight_decay optim lr_scheduler_type warmup_steps max_grad_norm "
    "per_device_train_batch_size gradient_accumulation_steps label_smoothing_factor"
)
# The Trainer starts these from zero, so its logs and `train_loss` would lack the earlier steps.
_LOSS_ATTRIBUTES = ("_tr_loss", "_total_loss_scalar", "_globalstep_last_logged")


def attach(module: Any) -> None:
    original = module.Trainer.train
    signature = inspect.signature(original)

    @functools.wraps(original)
    def train(trainer: Any, *arguments: Any, **options: Any) -> Any:
        call = signature.bind(trainer, *arguments, **options)
        with ExitStack() as stack:
            training = _join(trainer, stack) if _may_attach(trainer, call) else None
            if training:
                callback = AutoResume(trainer, training, stack)
                if callback.resume_path:
                    call.arguments["resume_from_checkpoint"] = callback.resume_path
            return original(*call.args, **call.kwargs)

    module.Trainer.train = train
    at_program_start(joining.verify_early)


def _join(trainer: Any, stack: ExitStack) -> Training | None:
    args = trainer.args
    ranks = support.find_ranks(args.process_index, args.world_size, args.local_process_index)
    if not ranks:
        return None
    return stack.enter_context(joining.join(_facts(trainer), ranks))


def _may_attach(trainer: Any, call: inspect.BoundArguments) -> bool:
    if not joining.may_attach():
        return False
    if call.arguments.get("trial") is not None:
        support.refuse("hyperparameter_search() is not supported; use `muster search`")
        return False
    is_sharded = any(hasattr(it, "device_mesh") for it in trainer.model.parameters())
    if is_sharded and not trainer.is_fsdp_enabled:
        support.refuse("the Trainer cannot resume a model that it has not sharded itself")
        return False
    try:
        getattr(transformers.trainer, "check_torch_load_is_safe", lambda: None)()
    except ValueError:
        support.refuse(f"this Trainer loads no checkpoint with torch {torch.__version__}")
        return False
    return support.is_supported(
        "transformers", transformers.__version__, _OLDEST_VERSION, {trainer: _METHODS}
    )


def _facts(trainer: Any) -> Facts:
    settings = {name: str(getattr(trainer.args, name, None)) for name in _SETTINGS.split()}
    return Facts(
        model=fingerprint.of_model(trainer.model),
        data=fingerprint.of_value(trainer.train_dataset),
        settings=fingerprint.of_value([type(trainer).__name__, settings]),
        folder=portable(trainer.args.output_dir),
    )


def _has_pruned_adapter(model: Any) -> bool:
    """PEFT saves such an adapter in other shapes than the model has."""
    config: Any = getattr(model, "active_peft_config", None)
    return getattr(config, "peft_type", None) == "ADALORA" and bool(config.rank_pattern)


class AutoResume(TrainerCallback):
    """Saves beside the Trainer's own checkpoints. Closing `stack` detaches it."""

    def __init__(self, trainer: Any, training: Training, stack: ExitStack) -> None:
        self.resume_path = resume_path(training.resume)
        self._trainer, self._training, self._stack = trainer, training, stack
        self._is_due = False
        self._has_new_best = False
        self._has_saved_end = False
        self._signals = HandledSignals(stack)
        self._started = time.time()
        self._until_first_epoch = stack.enter_context(ExitStack())

        # It comes first, because the others' hooks at the start of a step run again on resuming.
        trainer.callback_handler.callbacks.insert(0, self)
        # Unlike `remove_callback`, this tolerates a script that has removed it.
        stack.callback(trainer.callback_handler.pop_callback, self)
        load_best = functools.partial(self._load_best, trainer._load_best_model)
        stack.enter_context(replaced(trainer, _load_best_model=load_best))

        args, handler = trainer.args, trainer.callback_handler
        self._saved = saved = supplement.load(training.resume, args.process_index, args.world_size)
        self._position = TrainerPosition(
            trainer, saved["position"] if saved else None, self._restore_after_replay, stack
        )
        self._check = StepCheck(
            training,
            args.process_index,
            saved["fingerprint"] if saved else None,
            lambda: StepSample(trainer.model, [trainer.optimizer]),
        )
        self._is_restoring = training.resume is not None
        # Whether the checkpoint is from the start of a step, whose batches had been fetched.
        self._has_fetched = False
        self._rates = LearningRates()
        load = functools.partial(self._load_optimizer, trainer._load_optimizer_and_scheduler)
        stack.enter_context(replaced(trainer, _load_optimizer_and_scheduler=load))
        begin = functools.partial(self._begin_training, handler.on_train_begin)
        stack.enter_context(replaced(handler, on_train_begin=begin))
        train_batch = functools.partial(self._train_batch, trainer.training_step)
        stack.enter_context(replaced(trainer, training_step=train_batch))

    def _load_optimizer(self, load: Any, *arguments: Any, **options: Any) -> Any:
        self._note_configured_rates()
        return load(*arguments, **options)

    def _note_configured_rates(self) -> None:
        trainer = self._trainer
        groups = groups_of([trainer.optimizer])
        if trainer.is_deepspeed_enabled:
            # It has already loaded its checkpoint.
            groups = [[{"lr": trainer.args.learning_rate}] * len(groups[0])]
        self._rates.note_configured(groups)

    def _begin_training(self, call_callbacks: Any, *arguments: Any, **options: Any) -> Any:
        """What the callbacks set up at each start is no change that has to be saved."""
        trainer, saved = self._trainer, self._saved
        self._note_configured_rates()
        optimizers, schedulers = [trainer.optimizer], [trainer.lr_scheduler]
        if saved and self._rates.apply_edits(saved["rates"], optimizers, schedulers):
            self._check.expect_other_rates()
        control = call_callbacks(*arguments, **options)
        self._changes = ModelChanges(trainer.model)
        self._side_models = SideModels(trainer)
        if self._training.resume and saved:
            self._changes.restore(saved["changes"])
            self._side_models.restore(self._training.resume)
        return control

    def _train_batch(self, train: Any, model: Any, inputs: Any, *rest: Any, **options: Any) -> Any:
        self._check.add_batch(self._trainer.state.global_step + 1, inputs)
        loss = train(model, inputs, *rest, **options)
        self._check.add_loss(loss)
        return loss

    def on_train_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        resume = self._training.resume
        if resume and state.global_step != resume.step:
            raise Error(
                f"{type(self._trainer).__name__} has not loaded the checkpoint of step "
                f"{resume.step}; run it without --auto-resume"
            )
        self._obstacle = trainer_background.obstacle(self._trainer)
        self._order = GradientOrder(self._trainer.model_wrapped, resume)
        if resume:
            self._restore(self._training.load_rank_state(), control)

    def on_epoch_begin(self, *_: Any, **__: Any) -> None:
        self._until_first_epoch.close()
        self._signals.watch()
        if self._is_restoring and not self._has_fetched:
            self._is_restoring = False
            self._check.compare_restored([])
        self._save_if_due()

    def on_step_begin(self, *_: Any, **__: Any) -> None:
        if self._is_restoring:
            self._is_restoring = False
            if self._position.is_replayed:
                self._restore_after_replay()
            self._check.compare_restored(self._position.batches)
        self._save_if_due()

    def _save_if_due(self) -> None:
        # A resumed Trainer does not repeat the evaluation or the save that follows a step.
        if self._is_due:
            self._save(is_last=False)
        exit_if_stopping()

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._position.batches = []
        self._check.finish_step()
        self._order.finish_step()
        self._is_due = self._training.finish_step(state.global_step)

    def on_save(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        # The Trainer may have deleted files that the previous checkpoint refers to.
        self._is_due = True
        # It notices a new best checkpoint only on nodes that see the files of rank 0.
        best = values_of_all_ranks(state.best_model_checkpoint)[0]
        state.best_model_checkpoint = state.best_model_checkpoint or best
        self._has_new_best = bool(best) and Path(best).name == f"checkpoint-{state.global_step}"

    def on_train_end(self, *_: Any, **__: Any) -> None:
        self._save_end()

    def _save_end(self) -> None:
        if not self._has_saved_end:
            self._has_saved_end = True
            self._save(is_last=True)

    def _save(self, *, is_last: bool) -> None:
        step = self._trainer.state.global_step
        name = folder_of_step(step)
        is_best = self._has_new_best
        self._is_due = self._has_new_best = False
        is_finished = is_last and not self._was_interrupted()
        with self._training.save(step, is_last=is_last, is_finished=is_finished) as new:
            self._order.save(new)
            # The last and the best checkpoint are whole models, which a user may want to load.
            is_periodic = not (is_last or is_best)
            if is_periodic and not self._obstacle:
                self._save_in_background(new)
            else:
                if is_periodic and self._obstacle:
                    self._training.writer.explain_pause(self._obstacle)
                folder = new.shared(FOLDER)
                self._training.write_together(lambda: self._let_trainer_save(folder))
                if is_best:
                    self._training.pin_best(new, folder.parent / name, f"checkpoint-{step}")
            self._training.save_rank_state(new, self._rank_state(is_last, is_finished))
            self._save_supplement(new)

    def _save_in_background(self, new: NewCheckpoint) -> None:
        is_first = self._trainer.args.process_index == 0
        folder = new.path(FOLDER) if is_first else new._folder / FOLDER
        with trainer_background.writing_with(self._training.writer, self._trainer):
            self._training.write_together(lambda: self._let_trainer_save(folder))

    def _save_supplement(self, new: NewCheckpoint) -> None:
        self._side_models.save(self._training, new)
        state = supplement.Supplement(
            ranks=self._trainer.args.world_size,
            changes=self._changes.capture(),
            rates=self._rates.save(),
            position=self._position.save(),
            fingerprint=self._check.note_checkpoint(new, self._position.batches),
        )
        supplement.save(new, self._trainer.args.process_index, state)

    def _was_interrupted(self) -> bool:
        state = self._trainer.state
        return state.global_step < state.max_steps and self._signals.has_reached_any_rank()

    def _let_trainer_save(self, folder: Path) -> None:
        trainer, state = self._trainer, self._trainer.state
        if _has_pruned_adapter(trainer.model):
            raise Error("the Trainer cannot resume an AdaLoRA adapter whose ranks are pruned")
        self._training.write_together(lambda: folder.mkdir(parents=True, exist_ok=True))
        # Saving changes this part of the state, which the script's own checkpoints also hold.
        kept = {
            "best_model_checkpoint": state.best_model_checkpoint,
            "stateful_callbacks": copy.deepcopy(state.stateful_callbacks),
        }
        options = dict.fromkeys(["save_only_model", "save_on_each_node", "push_to_hub"], False)
        save_model = trainer.save_model

        def save_model_together(*arguments: Any, **keywords: Any) -> None:
            # A barrier follows, which a rank that fails would miss.
            self._training.write_together(lambda: save_model(*arguments, **keywords))

        with ExitStack() as stack:
            stack.enter_context(replaced(state, **kept))
            stack.enter_context(replaced(trainer.args, output_dir=str(folder), **options))
            stack.enter_context(replaced(trainer, save_model=save_model_together))
            trainer._save_checkpoint(trainer.model_wrapped, None)

    def _rank_state(self, is_last: bool, is_finished: bool) -> dict[str, Any]:
        trainer, state = self._trainer, self._trainer.state
        best = state.best_model_checkpoint
        losses = {name: float(it) for name, it in vars(trainer).items() if name in _LOSS_ATTRIBUTES}
        if is_last and "_tr_loss" in losses:
            # The Trainer has added it to the total by now.
            losses["_tr_loss" if is_finished else "_total_loss_scalar"] -= losses["_tr_loss"]
        return {
            "best": best and portable(best),
            "callbacks": [(type(it).__name__, it.state()) for it in self._stateful_callbacks()],
            "has_stopped_early": is_finished and state.global_step < state.max_steps,
            "losses": losses,
            "operations": trainer.current_flos,
            "first_step": getattr(trainer, "_initial_global_step", 0),
            "seconds": time.time() - self._started,
            "has_fetched": bool(self._position.batches),
            "weights": self._sample_weights(),
            "random_state": capture_random_state(),
        }

    def _restore(self, saved: dict[str, Any], control: Any) -> None:
        trainer = self._trainer
        self._check_weights(saved["weights"])
        self._restore_losses(saved)
        self._has_fetched = saved.get("has_fetched", False)
        trainer.current_flos = saved["operations"]
        # For example, the patience that early stopping has used up.
        for callback, (name, exported) in zip(self._stateful_callbacks(), saved["callbacks"]):
            if type(callback).__name__ == name:
                vars(callback).update(exported.get("attributes", {}))

        if best := values_of_all_ranks(saved["best"])[0]:
            trainer.state.best_model_checkpoint = self._spell_as_trainer(local_path(best))
            self._training.restore_best(trainer.state.best_model_checkpoint)
        self._until_first_epoch.enter_context(replaced(trainer.args, eval_on_start=False))

        assert self.resume_path
        self._load_random_state = functools.partial(trainer._load_rng_state, self.resume_path)
        if not any(Path(self.resume_path).glob("rng_state*")):
            # The checkpoint was written in the background.
            self._load_random_state = functools.partial(restore_random_state, saved["random_state"])
        # The Trainer's moment for this suits only the position that it finds itself.
        load = (lambda: None) if self._position.is_replayed else self._load_random_state
        self._stack.enter_context(replaced(trainer, _load_rng_state=lambda *_: load()))
        if saved["has_stopped_early"] or trainer.state.global_step >= trainer.state.max_steps:
            # The Trainer would run one more step before it checks whether to stop.
            control.should_training_stop = True
            idle: dict[str, Any] = {
                "get_batch_samples": lambda *_, **__: ([], None),
                "_maybe_log_save_evaluate": lambda *_, **__: None,
                "_run_epoch": lambda *_, **__: None,
                "_load_rng_state": lambda *_, **__: None,
            }
            self._stack.enter_context(replaced(trainer, **idle))
            self._has_saved_end = self._training.record.is_finished
            restore_random_state(saved["random_state"])

    def _restore_after_replay(self) -> None:
        """Undoes the effects of the data loader, and of the hooks that the restart has repeated."""
        assert self._saved
        self._changes.restore(self._saved["changes"])
        self._load_random_state()

    def _restore_losses(self, saved: dict[str, Any]) -> None:
        trainer, losses = self._trainer, saved["losses"]
        self._started -= saved["seconds"]
        # Older versions keep the loss since the last log in a local variable.
        if "_tr_loss" not in losses or not hasattr(trainer, "_finalize_training"):
            return
        trainer._tr_loss.fill_(losses["_tr_loss"])
        trainer._total_loss_scalar = losses["_total_loss_scalar"]
        trainer._globalstep_last_logged = int(losses["_globalstep_last_logged"])
        trainer._initial_global_step = saved["first_step"]
        finalize = trainer._finalize_training

        def finalize_all_starts(trial: Any, samples: int, started: float) -> Any:
            return finalize(trial, samples, started - saved["seconds"])

        self._stack.enter_context(replaced(trainer, _finalize_training=finalize_all_starts))

    def _spell_as_trainer(self, checkpoint: Path) -> str:
        """The Trainer compares paths as text when it decides which checkpoints to delete."""
        output = self._trainer.args.output_dir
        is_in_output = checkpoint.parent.resolve() == Path(output).resolve()
        return os.path.join(output, checkpoint.name) if is_in_output else str(checkpoint)

    def _stateful_callbacks(self) -> list[Any]:
        exportable = transformers.trainer_callback.ExportableState
        return [it for it in self._trainer.callback_handler.callbacks if isinstance(it, exportable)]

    def _sample_weights(self) -> dict[str, str]:
        """Returns one element of each trained parameter, unless the parameters are sharded."""
        if self._trainer.is_fsdp_enabled or self._trainer.is_deepspeed_enabled:
            return {}
        return {
            name: repr(it.detach()[(-1,) * it.dim()].item())
            for name, it in self._trainer.model.named_parameters()
            if type(it) is torch.nn.Parameter and it.requires_grad and it.numel()
        }

    def _check_weights(self, saved: dict[str, str]) -> None:
        """The Trainer only warns about parameters that it does not find in a checkpoint."""
        loaded = self._sample_weights()
        wrong = [name for name, value in saved.items() if loaded.get(name, value) != value]
        if wrong:
            raise Error(
                f"the Trainer has not restored {len(wrong)} parameters, such as {wrong[0]}, from "
                f"{self.resume_path}; it cannot resume this model, so run it without --auto-resume"
            )

    def _load_best(self, load: Any) -> None:
        self._save_end()
        state = self._trainer.state
        folder = distribute_best(state.best_model_checkpoint, None, load)
        with replaced(state, best_model_checkpoint=folder):
            load()
