"""Finds the places in Lightning's loops at which a training can be saved and resumed exactly.

Lightning comes in two packages, so this module imports neither.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from typing import Any

from ._callbacks import Progress, restore_random_state
from ._patches import Hook

MODEL_FILE = "last.ckpt"


def attach(trainer: Any, after_batch: Callable[[], None], after_epoch: Callable[[], None]) -> None:
    """Calls the functions after the loops' own last parts.

    The last hooks of a batch or an epoch still precede the module's own hooks, validation or
    schedulers, which a resumed training would skip.
    """
    epochs, batches = trainer.fit_loop, trainer.fit_loop.epoch_loop

    def end_batch(*arguments: Any) -> None:
        type(batches).on_advance_end(batches, *arguments)
        after_batch()

    def end_epoch() -> None:
        # Otherwise Lightning omits ReduceLROnPlateau's step in an epoch that it has resumed.
        epochs._restarting = False
        type(epochs).on_advance_end(epochs)
        after_epoch()

    batches.on_advance_end = Hook(batches, "on_advance_end", end_batch)
    epochs.on_advance_end = Hook(epochs, "on_advance_end", end_epoch)


def detach(trainer: Any) -> None:
    for loop in (trainer.fit_loop, trainer.fit_loop.epoch_loop):
        vars(loop).pop("on_advance_end", None)


def stops_early(trainer: Any) -> bool:
    """A request to stop has no effect before `min_epochs` and `min_steps`."""
    return bool(trainer.should_stop and trainer.fit_loop._can_stop_early)


def is_last_epoch(trainer: Any) -> bool:
    return bool(
        stops_early(trainer)
        or trainer.current_epoch == trainer.max_epochs
        or 0 <= trainer.max_steps <= trainer.global_step
    )


def loader_states(checkpoint: dict[str, Any]) -> list[Any]:
    loop = checkpoint.get("loops", {}).get("fit_loop", {})
    states: list[Any] = loop.get("state_dict", {}).get("combined_loader", [])
    return states


def restore_position(
    trainer: Any, progress: Progress, states: list[Any], replay: Callable[[], None] | None = None
) -> None:
    """Moves the loaders to the saved batch, and restores the random state.

    Args:
        replay: Fetches the finished batches of the epoch again, from a better record than the
            random state at its start.
    """
    loop = trainer.fit_loop
    package = type(loop._combined_loader).__module__.partition(".utilities.")[0]
    helpers = sys.modules[f"{package}.loops.fit_loop"]
    loaders = loop._combined_loader.flattened
    # Lightning has already started the loaders, but before telling their samplers the epoch.
    for loader in loaders:
        helpers._set_sampler_epoch(loader, progress.epochs)
    if len(states) == len(loaders):
        loop._combined_loader._load_state_dicts(states)
        fetcher = iter(loop._data_fetcher)
        is_whole_pass = all(helpers.sized_len(loader) == loop.max_batches for loader in loaders)
        if progress.batches == 0 and is_whole_pass:
            # End the finished pass, or a lazy sampler would apply its position to the next.
            next(fetcher, None)
    elif progress.batches:
        warnings.filterwarnings("ignore", "You're resuming from a checkpoint that ended before")
        if replay:
            replay()
        else:
            restore_random_state(progress.epoch_random_state)
            fetcher = iter(loop._data_fetcher)
            for _ in range(progress.batches):
                next(fetcher, None)
        # Lightning adds the finished batches to this count.
        loop._data_fetcher.fetched -= progress.batches
    if progress.batches == 0:
        # Start the next epoch as usual. With `max_steps`, Lightning would continue the last.
        loop.epoch_loop.restarting = loop._resuming_from_checkpoint = False
    restore_random_state(progress.random_state)
