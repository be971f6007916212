"""`--auto-resume` for Lightning, in either of its packages."""

from __future__ import annotations

import functools
import inspect
import os
import sys
from contextlib import ExitStack
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any
from weakref import WeakSet

import torch

from muster import NewCheckpoint, _lightning_loops
from muster._best_model import distribute
from muster._callbacks import Progress, capture_random_state, exit_if_stopping
from muster._gradient_order import GradientOrder
from muster._lightning_loops import MODEL_FILE
from muster._patches import replaced

from .. import at_program_start
from . import fingerprint, joining, supplement, support
from .changes import ModelChanges
from .joining import Training, portable
from .lightning_files import OwnCheckpoints, written_after
from .lightning_position import LightningPosition
from .rates import LearningRates, groups_of
from .record import Facts
from .signals import HandledSignals
from .step_check import StepCheck
from .step_sample import StepSample

_OLDEST_VERSION = (2, 2)
# A `ModelCheckpoint` without a folder gets one at its first use, with a new number at each start.
_with_default_folder: WeakSet[Any] = WeakSet()


def attach(module: Any) -> None:
    """Takes the module of Lightning's `Trainer`."""
    original = module.Trainer._run

    @functools.wraps(original)
    def run(trainer: Any, *arguments: Any, **options: Any) -> Any:
        package = sys.modules[module.__name__.removesuffix(".trainer.trainer")]
        savers = _model_checkpoints(trainer, package)
        _with_default_folder.update(saver for saver in savers if not saver.dirpath)
        with ExitStack() as stack:
            if trainer.state.fn == "fit" and _may_attach(trainer, package):
                _Fit(trainer, package, stack)
            return original(trainer, *arguments, **options)

    module.Trainer._run = run
    at_program_start(joining.verify_early)


def _model_checkpoints(trainer: Any, package: Any) -> list[Any]:
    return [it for it in trainer.callbacks if isinstance(it, package.callbacks.ModelCheckpoint)]


def _may_attach(trainer: Any, package: Any) -> bool:
    needs = {
        trainer._checkpoint_connector: "_restore_modules_and_callbacks restore_callbacks",
        trainer.fit_loop: "_can_stop_early _combined_loader _data_fetcher _data_source on_run_end "
        "_should_reload_train_dl setup_data",
        trainer.fit_loop.epoch_loop: "_is_training_done batch_progress on_advance_end",
    }
    if trainer.fast_dev_run or not joining.may_attach():
        return False
    if not support.is_supported("Lightning", package.__version__, _OLDEST_VERSION, needs):
        return False

    kinds = (package.callbacks.LearningRateFinder, package.callbacks.BatchSizeFinder)
    finders = [callback for callback in trainer.callbacks if isinstance(callback, kinds)]
    LearningRates.has_searched |= any(isinstance(finder, kinds[0]) for finder in finders)
    # A `Tuner` calls `fit` only for its search, and then undoes the steps.
    if finders and not any(finder._early_exit for finder in finders):
        support.refuse(f"{type(finders[0]).__name__} is not supported; use a Tuner instead")
    if method := getattr(trainer.strategy.launcher, "_start_method", None):
        support.refuse(f'a strategy that starts processes by {method} is not supported; use "ddp"')
    return not (finders or method)


class _Fit:
    """Joins the job where Lightning loads a checkpoint. By then the ranks have formed a group."""

    def __init__(self, trainer: Any, package: Any, stack: ExitStack) -> None:
        self._trainer, self._package, self._stack = trainer, package, stack
        self._given_folders = {
            callback.state_key: portable(str(callback.dirpath))
            for callback in _model_checkpoints(trainer, package)
            if callback not in _with_default_folder
        }
        connector = trainer._checkpoint_connector
        self._load = connector._restore_modules_and_callbacks
        stack.enter_context(replaced(connector, _restore_modules_and_callbacks=self._join_and_load))
        self._rates = LearningRates()
        set_up = functools.partial(self._set_up_strategy, trainer.strategy.setup)
        stack.enter_context(replaced(trainer.strategy, setup=set_up))

    def _set_up_strategy(self, set_up: Any, *arguments: Any, **options: Any) -> None:
        """Creates the optimizers. Some strategies do that before the training joins the job."""
        set_up(*arguments, **options)
        self._rates.note_configured(groups_of(self._trainer.optimizers))

    def _join_and_load(self, *arguments: Any, **options: Any) -> None:
        trainer = self._trainer
        ranks = support.find_ranks(trainer.global_rank, trainer.world_size, trainer.local_rank)
        training = ranks and self._stack.enter_context(joining.join(self._facts(), ranks))
        if not training:
            self._load(*arguments, **options)
            return

        kind = type("AutoResume", (_AutoResume, self._package.Callback), {})
        savers = _model_checkpoints(trainer, self._package)
        local = [it for it in savers if "://" not in str(it.dirpath)]
        callback = kind(trainer, self._package, training, local, self._rates, self._stack)
        if not training.resume:
            self._load(*arguments, **options)
            return

        callback.own_path = arguments[0] if arguments else None
        # The file is the job's own, and may hold any of the script's objects.
        has_option = "weights_only" in inspect.signature(self._load).parameters
        with callback.restoring(set(self._given_folders)):
            self._load(str(training.resume.path(MODEL_FILE)), *([False] if has_option else []))

    def _facts(self) -> Facts:
        trainer, model = self._trainer, self._trainer.lightning_module
        settings = [
            model.hparams,
            getattr(trainer.datamodule, "hparams", None),
            os.environ.get("PL_GLOBAL_SEED"),
            [getattr(logger, "_name", None) for logger in trainer.loggers],
        ]
        return Facts(
            model=fingerprint.of_model(model),
            data=fingerprint.of_value(_data_of(trainer.fit_loop._data_source.instance)),
            settings=fingerprint.of_value(settings),
            folder=" ".join([portable(trainer.default_root_dir), *self._given_folders.values()]),
        )


def _data_of(source: Any) -> Any:
    """A module that provides the loader also refers to the Trainer, with all its state."""
    if not hasattr(source, "train_dataloader"):
        return source
    hidden = ("trainer", "training", "prepare_data_per_node")
    return [it for name, it in vars(source).items() if name not in hidden and name[0] != "_"]


@dataclass
class _RankState(Progress):
    metrics: dict[str, Any] = field(default_factory=dict)
    superseded: list[str] = field(default_factory=list)
    folders: dict[str, str] = field(default_factory=dict)
    """The folder of each `ModelCheckpoint`, by its state key."""


class _AutoResume:
    """Saves beside the script's own checkpoints. Closing `stack` detaches it."""

    def __init__(
        self,
        trainer: Any,
        package: Any,
        training: Training,
        own: list[Any],
        rates: LearningRates,
        stack: ExitStack,
    ) -> None:
        self.own_path: Any = None
        """The checkpoint that the script has named."""
        self._trainer, self._package, self._training = trainer, package, training
        self._rates, self._stack = rates, stack
        resume = training.resume
        self._progress = _RankState(**training.load_rank_state()) if resume else _RankState()
        self._step = resume.step if resume else 0
        self._is_due = False
        self._has_started = False
        self._signals = HandledSignals(stack)
        self._is_within_epoch = False
        self._loader_states: list[Any] = []
        journal = training.folder / "own-checkpoints.jsonl"
        # Unlike a checkpoint, the journal does not move to another node.
        self._superseded = written_after(journal, self._step).union(self._progress.superseded)
        self._own = [OwnCheckpoints(it, journal, self._superseded, stack) for it in own]
        self._saved = saved = supplement.load(resume, trainer.global_rank, trainer.world_size)
        self._position = LightningPosition(
            trainer, package, saved["position"] if saved else None, stack
        )
        self._check = StepCheck(
            training,
            trainer.global_rank,
            saved["fingerprint"] if saved else None,
            lambda: StepSample(trainer.lightning_module, trainer.optimizers),
        )

        trainer.callbacks.append(self)
        stack.callback(self._detach)
        loop = trainer.fit_loop
        stack.enter_context(replaced(loop, run=functools.partial(self._run, loop.run)))

    def __reduce__(self) -> tuple[Any, ...]:
        """A copy of the Trainer gets a callback that does nothing."""
        return self._package.Callback, ()

    def _detach(self) -> None:
        trainer = self._trainer
        trainer.callbacks[:] = [callback for callback in trainer.callbacks if callback is not self]
        _lightning_loops.detach(trainer)

    def restoring(self, given_folders: set[str]) -> Any:
        """Returns the context in which Lightning loads the checkpoint."""
        connector = self._trainer._checkpoint_connector
        restore_callbacks = connector.restore_callbacks

        def restore() -> None:
            checkpoint = connector._loaded_checkpoint
            self._loader_states = _lightning_loops.loader_states(checkpoint)
            for own in self._own:
                key = own.callback.state_key
                if folder := self._progress.folders.get(key):
                    is_given = key in given_folders
                    own.restore(checkpoint["callbacks"][key], folder, is_folder_given=is_given)
            restore_callbacks()
            best = self._best()
            # Without a metric, the best model is the newest, which the next save replaces.
            is_needed = best and (best.callback.monitor or self._training.record.is_finished)
            if best and is_needed and best.callback.best_model_path:
                self._training.restore_best(best.callback.best_model_path)

        return replaced(connector, restore_callbacks=restore)

    def _best(self) -> OwnCheckpoints | None:
        """Returns the callback whose model `ckpt_path="best"` loads."""
        first = self._trainer.checkpoint_callback
        return next((own for own in self._own if own.callback is first), None)

    def _run(self, run: Any) -> None:
        trainer, loop = self._trainer, self._trainer.fit_loop
        if self._training.resume:
            if self.own_path:
                # `ModelCheckpoint` never deletes the file with this path.
                trainer._checkpoint_connector._ckpt_path = self.own_path
            trainer.should_stop |= trainer.strategy.broadcast(self._progress.has_stopped_early)
            metrics = {name: torch.tensor(it) for name, it in self._progress.metrics.items()}
            trainer.callback_metrics.update(metrics)
            saved, schedulers = self._saved, [it.scheduler for it in trainer.lr_scheduler_configs]
            if saved and self._rates.apply_edits(saved["rates"], trainer.optimizers, schedulers):
                self._check.expect_other_rates()
        else:
            # Lightning starts the first epoch's loader before `on_train_epoch_start`.
            self._progress.epoch_random_state = capture_random_state()

        run()
        if self._training.resume and not self._has_started:
            # The training had finished, but the hooks at its end may not have run.
            loop.reset()
            loop.on_run_start()
            loop.restarting = False
            loop.on_run_end()
        if (best := self._best()) and best.callback.best_model_path:
            path = best.callback.best_model_path
            best.callback.best_model_path = distribute(path, None) or path

    def on_train_start(self, trainer: Any, *_: Any) -> None:
        self._has_started = True
        self._step = trainer.global_step
        self._order = GradientOrder(trainer.strategy.model, self._training.resume)
        hook = functools.partial(self._after_start, trainer.strategy.on_train_start)
        self._stack.enter_context(replaced(trainer.strategy, on_train_start=hook))
        _lightning_loops.attach(trainer, self._after_batch, self._after_epoch)

    def _after_start(self, last_hook: Any) -> None:
        """Follows the other hooks of `on_train_start`, which an undisturbed training runs once."""
        last_hook()
        trainer = self._trainer
        self._changes = ModelChanges(trainer.lightning_module, accumulate_grad_batches=trainer)
        if not self._training.resume:
            return
        if self._saved:
            self._changes.restore(self._saved["changes"])
        self._position.restore(self._progress, self._loader_states)
        self._check.compare_restored([])

    def on_train_epoch_start(self, trainer: Any, *_: Any) -> None:
        if trainer.current_epoch > 0:
            self._progress.epoch_random_state = capture_random_state()

    def on_train_batch_start(self, trainer: Any, module: Any, batch: Any, *_: Any) -> None:
        self._signals.watch()
        self._check.add_batch(self._step + 1, batch)

    def on_before_backward(self, trainer: Any, module: Any, loss: Any) -> None:
        self._check.add_loss(loss)

    def on_train_batch_end(self, trainer: Any, *_: Any) -> None:
        if trainer.global_step != self._step:
            self._check.finish_step()

    def _after_batch(self) -> None:
        trainer, loop = self._trainer, self._trainer.fit_loop.epoch_loop
        self._is_within_epoch = not loop._is_training_done
        # Accumulated gradients are in no checkpoint.
        if trainer.global_step == self._step:
            return
        self._step = trainer.global_step
        self._order.finish_step()
        self._is_due |= self._training.finish_step(self._step)
        self._progress.epochs = trainer.current_epoch
        self._progress.batches = loop.batch_progress.current.completed
        if self._is_interrupted_within_epoch():
            self._save(is_last=True)
        elif self._is_within_epoch and not _lightning_loops.stops_early(trainer):
            self._save_if_due(is_last=False)

    def _is_interrupted_within_epoch(self) -> bool:
        """Lightning ends the epoch when the script asks it to stop. Every rank has to call this."""
        stops = self._is_within_epoch and _lightning_loops.stops_early(self._trainer)
        return stops and self._signals.has_reached_any_rank()

    def _after_epoch(self) -> None:
        # The other batches of the epoch must follow the restart.
        if self._is_interrupted_within_epoch():
            return
        trainer, progress = self._trainer, self._progress
        progress.epochs, progress.batches = trainer.current_epoch, 0
        self._save_if_due(is_last=_lightning_loops.is_last_epoch(trainer))

    def _save_if_due(self, *, is_last: bool) -> None:
        # A callback that has saved may have deleted files that the previous checkpoint refers to.
        if is_last or self._is_due or any(own.has_saved for own in self._own):
            self._save(is_last=is_last)
        exit_if_stopping()

    def _save(self, *, is_last: bool) -> None:
        trainer, progress = self._trainer, self._progress
        self._is_due = False
        # A timer restores its own state, and a later run may have more time.
        timers = (it for it in trainer.callbacks if isinstance(it, self._package.callbacks.Timer))
        is_out_of_time = any((timer.time_remaining() or 0) < 0 for timer in timers)
        progress.has_stopped_early = bool(trainer.should_stop) and not is_out_of_time
        is_finished = is_last
        if is_last and self._signals.has_reached_any_rank() and trainer.should_stop:
            is_finished = progress.has_stopped_early = False

        with self._training.save(self._step, is_last=is_last, is_finished=is_finished) as new:
            metrics = trainer.callback_metrics.items()
            progress.metrics = {name: it.tolist() for name, it in metrics if torch.is_tensor(it)}
            progress.random_state = capture_random_state()
            progress.superseded = sorted(self._superseded)
            progress.folders = {
                own.callback.state_key: portable(own.callback.dirpath) for own in self._own
            }
            self._training.save_rank_state(new, asdict(progress))
            self._save_supplement(new)
            self._order.save(new)
            # The other ranks must not take a file that is still being written into their shards.
            if not is_last and self._has_plain_writer():
                path = new.path(MODEL_FILE) if trainer.is_global_zero else new._folder / MODEL_FILE
                self._training.write_together(lambda: self._write_in_background(path))
            else:
                path = new.shared(MODEL_FILE)
                self._training.write_together(lambda: self._write(path))
            if (best := self._best()) and best.best_step == self._step:
                self._training.pin_best(new, path, Path(best.callback.best_model_path).name)
        for own in self._own:
            own.has_saved = False

    def _save_supplement(self, new: NewCheckpoint) -> None:
        state = supplement.Supplement(
            ranks=self._trainer.world_size,
            changes=self._changes.capture(),
            rates=self._rates.save(),
            position=self._position.save(),
            fingerprint=self._check.note_checkpoint(new, []),
        )
        supplement.save(new, self._trainer.global_rank, state)

    def _has_plain_writer(self) -> bool:
        """Whether rank 0 would pass the whole state to `torch.save`. Otherwise, it says so once."""
        strategy, package = self._trainer.strategy, self._package
        is_plain = (
            type(strategy).save_checkpoint is package.strategies.Strategy.save_checkpoint
            and type(self._checkpoint_io()) is package.plugins.TorchCheckpointIO
        )
        if not is_plain:
            self._training.writer.explain_pause("its strategy or plugin saves in its own way")
        return is_plain

    def _checkpoint_io(self) -> Any:
        writer = self._trainer.strategy.checkpoint_io
        is_wrapper = isinstance(writer, self._package.plugins.AsyncCheckpointIO)
        return writer.checkpoint_io if is_wrapper else writer

    def _dump(self) -> Any:
        """Every rank has to call this."""
        return self._trainer._checkpoint_connector.dump_checkpoint(weights_only=False)

    def _write_in_background(self, path: Path) -> None:
        checkpoint = self._dump()
        if self._trainer.is_global_zero:
            self._training.writer.save(checkpoint, path)

    def _write(self, path: Path) -> None:
        """Like `save_checkpoint`, without the barrier, which a rank that fails would miss."""
        strategy = self._trainer.strategy
        with replaced(strategy, _checkpoint_io=self._checkpoint_io()):
            strategy.save_checkpoint(self._dump(), path)
