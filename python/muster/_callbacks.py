"""What the callbacks for training frameworks have in common."""

from __future__ import annotations

import math
import os
import pickle
import random
import signal
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from typing import Any

from . import (
    Checkpoint,
    NewCheckpoint,
    _format_value,
    _values,
    checkpoint,
    should_save,
    should_stop,
    step,
)
from ._best_model import distribute, locate
from ._ranks import Ranks

BEST_PIN = "best"
RandomState = dict[str, Any]


def ranks() -> Ranks:
    """Reads each variable on its own, because Lightning deletes WORLD_SIZE after a `fit`."""
    rank = os.environ.get("RANK", os.environ.get("MUSTER_RANK", "0"))
    return Ranks(rank=int(rank), local_rank=int(os.environ.get("LOCAL_RANK", "0")))


def exit_if_stopping() -> None:
    """Exits as on SIGTERM once the gang has saved for a suspension.

    If the training loop returned instead, the script would treat the model as finished.
    """
    if should_stop():
        sys.exit(128 + signal.SIGTERM)


class LateValues:
    """Reports values that a framework computes after their step has been reported.

    A second call of `step` would take part in choosing the step of a requested checkpoint.
    """

    def __init__(self) -> None:
        self._last_steps: dict[str, int] = {}

    def report(self, number: int, values: Mapping[str, Any]) -> None:
        """Keeps a name's first number at a step, since a later one may be from other data."""
        new = {}
        for name, value in values.items():
            if isinstance(value, (int, float)) and self._last_steps.get(name) != number:
                self._last_steps[name] = number
                new[name] = _format_value(value)
        for batch in _values.split(new):
            _values.report(number, batch)


def capture_random_state() -> RandomState:
    """Returns the states of the global generators of the libraries that are in use."""
    state: RandomState = {"python": random.getstate()}
    if numpy := sys.modules.get("numpy"):
        state["numpy"] = numpy.random.get_state()
    if torch := sys.modules.get("torch"):
        state["torch"] = torch.get_rng_state()
        if torch.cuda.is_initialized():
            state["cuda"] = torch.cuda.get_rng_state()
    return state


def restore_random_state(state: RandomState) -> None:
    if "python" in state:
        random.setstate(state["python"])
    if "numpy" in state and (numpy := sys.modules.get("numpy")):
        numpy.random.set_state(state["numpy"])
    if "torch" in state and (torch := sys.modules.get("torch")):
        torch.set_rng_state(state["torch"])
        if "cuda" in state and torch.cuda.is_available():
            torch.cuda.set_rng_state(state["cuda"])


@dataclass
class Progress:
    """The state of one rank that Lightning and Keras leave out of their own checkpoints."""

    epochs: int = 0
    """The number of finished epochs."""
    batches: int = 0
    """The number of finished batches of the current epoch."""
    has_stopped_early: bool = False
    best_score: float | None = None
    best_path: str = ""
    random_state: RandomState = field(default_factory=dict)
    epoch_random_state: RandomState = field(default_factory=dict)
    """The state at the start of the epoch, from which a loader derives its order."""
    variables: list[Any] = field(default_factory=list)
    """Values that differ between ranks, such as the seeds of Keras's dropout layers."""

    @staticmethod
    def file_name(rank: int) -> str:
        return f"progress-{rank}.pickle"

    @staticmethod
    def load(resume: Checkpoint) -> Progress:
        progress = Progress(**load_rank_state(resume, ranks().rank))
        progress.best_path = locate(progress.best_path, resume)
        return progress


def load_rank_state(resume: Checkpoint, rank: int) -> dict[str, Any]:
    own = resume.path(Progress.file_name(rank))
    source = own if own.exists() else resume.path(Progress.file_name(0))
    state: dict[str, Any] = pickle.loads(source.read_bytes())
    if source != own:
        # The gang has grown, and a new rank must not repeat the random numbers of rank 0.
        state.update(random_state={}, epoch_random_state={}, variables=[])
    return state


class Schedule:
    """Decides at which steps a callback saves, and tracks the best model."""

    def __init__(
        self,
        resume: Checkpoint | None,
        *,
        every_n_steps: int | None,
        every_n_epochs: int | None,
        mode: str,
    ) -> None:
        for name, value in [("every_n_steps", every_n_steps), ("every_n_epochs", every_n_epochs)]:
            if value is not None and value < 1:
                raise ValueError(f"{name} is {value}; it has to be at least 1, or None")
        if mode not in ("min", "max"):
            raise ValueError(f"mode is {mode!r}; it has to be 'min' or 'max'")
        self.step = resume.step if resume else 0
        self.progress = Progress.load(resume) if resume else Progress()
        self._is_scheduled = False
        self._is_requested = False
        self._resume = resume
        self._every_n_steps, self._every_n_epochs = every_n_steps, every_n_epochs
        self._sign = 1 if mode == "min" else -1
        self._new_best_score: float | None = None
        self._late_values = LateValues()

    @property
    def is_due(self) -> bool:
        return self._is_scheduled or self._is_requested

    def finish_step(self, number: int, **values: float) -> None:
        # A framework may advance by several steps at once.
        if interval := self._every_n_steps:
            self._is_scheduled |= number // interval > self.step // interval
        self.step = number
        step(number, **values)
        self._is_requested |= should_save()

    def finish_epoch(self, epochs: int, *, is_last: bool) -> None:
        self.progress.epochs, self.progress.batches = epochs, 0
        interval = self._every_n_epochs
        self._is_scheduled |= is_last or (interval is not None and epochs % interval == 0)

    def record_score(self, number: int, name: str, score: float, *, is_validation: bool) -> None:
        """Takes the monitored metric at step `number`, which need not be finished yet."""
        # One value per epoch would displace the curve that a training metric has for every step.
        if is_validation:
            self._late_values.report(number, {name: score})

        best = self.progress.best_score
        if not math.isnan(score) and (best is None or self._sign * score < self._sign * best):
            self._new_best_score, self._is_scheduled = score, True

    @contextmanager
    def save(self, model_file: str) -> Iterator[NewCheckpoint]:
        """Saves the progress. The caller writes `model_file` in the block."""
        progress = self.progress
        previous_best = progress.best_score, progress.best_path
        new_best_score = self._new_best_score
        is_scheduled = self._is_scheduled
        self._new_best_score = None
        self._is_scheduled = self._is_requested = False

        with checkpoint(self.step) as ckpt:
            ckpt._prefers_background = not is_scheduled
            path = ckpt.path(Progress.file_name(ranks().rank))
            if new_best_score is not None:
                progress.best_score = new_best_score
                progress.best_path = str(path.with_name(model_file))
                ckpt.pin(BEST_PIN)
            progress.random_state = capture_random_state()
            path.write_bytes(pickle.dumps(asdict(progress)))
            yield ckpt
        if new_best_score is not None and is_lost(ckpt):
            progress.best_score, progress.best_path = previous_best
            ranks().warn(
                f"step {self.step} has the best score, but its checkpoint is not committed; "
                "best_model_path does not name it"
            )

    def distribute_best(self) -> None:
        """Makes `best_path` readable in every rank. All of them have to call this."""
        progress = self.progress
        if path := distribute(progress.best_path, self._resume):
            progress.best_path = path
        elif progress.best_path:
            # Not every script loads it, and one that does fails.
            ranks().warn(f"the best model cannot be loaded: no rank finds {progress.best_path}")


def is_lost(ckpt: NewCheckpoint) -> bool:
    """Whether a later checkpoint may delete these files. Outside Muster, none is deleted."""
    return ckpt._id is not None and not ckpt.committed
