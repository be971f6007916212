"""Observes Hugging Face's Trainer: what it logs, and whether a process sees what rank 0 saves."""

from __future__ import annotations

import os

from . import hooks
from .logged import Logger

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# By then this process has averaged gradients with rank 0, which has therefore finished its save.
STEPS_AFTER_SAVE = 2


def attach(module: Any) -> None:
    """Observes the handler of the callbacks, because the program can see and save those."""
    logger = Logger("Trainer")

    def log(
        _: Any, handler: Any, args: Any, state: Any, control: Any, logs: Any, **__: Any
    ) -> None:
        if not state.is_world_process_zero:
            return
        if "train_runtime" in logs:
            # The summary of a training has single values.
            logger.log(None, {name: it for name, it in logs.items() if name != "epoch"})
        elif "loss" in logs:
            logger.log(state.global_step, logs, may_wait=True)
        else:
            # A Trainer that only evaluates is at step 0.
            logger.log(state.global_step or logger.last_step, logs)

    def end_step(_: Any, handler: Any, args: Any, state: Any, *__: Any, **___: Any) -> None:
        hooks.note_step(int(state.global_step))

    folder = _OutputFolder()
    logger.after(module.CallbackHandler, "on_step_end", end_step)
    logger.after(module.CallbackHandler, "on_train_end", hooks.note_end_of_training)
    logger.after(module.CallbackHandler, "on_log", log)
    logger.after(module.CallbackHandler, "on_save", folder.note_save)
    logger.after(module.CallbackHandler, "on_step_end", folder.check_saves)
    logger.after(module.CallbackHandler, "on_train_end", folder.check_best)


class _OutputFolder:
    """Checks that a process which will load the best model can see the saved ones."""

    def __init__(self) -> None:
        self._saved_steps: list[int] = []

    def note_save(self, _: Any, handler: Any, args: Any, state: Any, *__: Any, **___: Any) -> None:
        if not args.load_best_model_at_end or args.save_on_each_node or args.should_save:
            return
        classes = [kind for callback in handler.callbacks for kind in type(callback).__mro__]
        # Muster's callback sends the best model, and a search saves in folders of its own.
        is_sent = any(kind.__module__ == "muster.transformers" for kind in classes)
        if not is_sent and not state.is_hyper_param_search:
            self._saved_steps.append(state.global_step)

    def check_saves(
        self, _: Any, handler: Any, args: Any, state: Any, *__: Any, **___: Any
    ) -> None:
        steps = self._saved_steps
        if steps and state.global_step == steps[-1] + STEPS_AFTER_SAVE:
            # Rank 0 may be saving this step already, and deleting the earlier checkpoint.
            _check(args, [steps[-1], state.global_step])

    def check_best(self, _: Any, handler: Any, args: Any, state: Any, *__: Any, **___: Any) -> None:
        best = getattr(state, "best_global_step", None)
        if best in self._saved_steps:
            _check(args, [best])
        self._saved_steps.clear()


def _check(args: Any, steps: list[int]) -> None:
    """Without a shared folder, a checkpoint has only the random states of this node's ranks."""
    listings = []
    for step in steps:
        try:
            listings.append(os.listdir(os.path.join(args.output_dir, f"checkpoint-{step}")))
        except OSError:
            continue
    # Otherwise a subclass saves in another way.
    if listings or args.save_only_model:
        is_shared = any(not name.startswith("rng_state") for names in listings for name in names)
        hooks.facts["unshared_folder"] = None if is_shared else os.fspath(args.output_dir)
