"""Lets an edited learning rate count, although a checkpoint restores the optimizer's own.

Each checkpoint has the rates that the script had configured before anything was loaded. If the
script now configures others, the restored schedule is scaled by the same factor.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from numbers import Real
from typing import Any, TypedDict

import torch
from torch.optim import lr_scheduler

from . import support

_REQUEST_VARIABLE = "MUSTER_RESUME_REQUEST"
# The first that a group has is the one that the script sets. Schedulers add all but `lr`.
_CONFIGURED_KEYS = ("max_lr", "initial_lr", "lr")
_SCALED_KEYS = (*_CONFIGURED_KEYS, "min_lr")
# These derive each rate from the previous one, from `base_lrs` or from the keys above.
_SCALABLE_SCHEDULERS = (
    lr_scheduler.ChainedScheduler,
    lr_scheduler.ConstantLR,
    lr_scheduler.CosineAnnealingLR,
    lr_scheduler.CosineAnnealingWarmRestarts,
    lr_scheduler.ExponentialLR,
    lr_scheduler.LambdaLR,
    lr_scheduler.LinearLR,
    lr_scheduler.MultiStepLR,
    lr_scheduler.MultiplicativeLR,
    lr_scheduler.OneCycleLR,
    lr_scheduler.PolynomialLR,
    lr_scheduler.ReduceLROnPlateau,
    lr_scheduler.SequentialLR,
    lr_scheduler.StepLR,
)


class SavedRates(TypedDict):
    configured: list[list[float]]
    """For each optimizer and parameter group, the rate on which its present state is based."""
    request: str
    """Identifies the command with which a user has started or resumed the job."""


class LearningRates:
    """Follows the configured rates of one training."""

    has_searched = False
    """Whether this process has searched for a rate, which may find another at each start."""

    def __init__(self) -> None:
        self._configured: list[list[float]] = []

    def note_configured(self, groups: Sequence[Sequence[dict[str, Any]]]) -> None:
        """Takes each optimizer's groups, before a checkpoint is loaded. The first call counts."""
        if not self._configured:
            self._configured = [list(map(_configured_rate, own)) for own in groups]

    def save(self) -> SavedRates:
        return SavedRates(configured=self._configured, request=_request())

    def apply_edits(self, saved: SavedRates, optimizers: list[Any], schedulers: list[Any]) -> bool:
        """Takes the restored optimizers and schedulers. Returns whether a rate has changed."""
        earlier = saved["configured"]
        if list(map(len, earlier)) != list(map(len, self._configured)):
            return False
        for index, (optimizer, old) in enumerate(zip(optimizers, earlier)):
            new = self._configured[index]
            if new == old:
                continue
            change = f"the learning rate from {_listing(old, new)} to {_listing(new, old)}"
            own = [it for it in _with_parts(schedulers) if _steers(it, optimizer)]
            # Without a new request, nobody has edited the script, so it draws its rate.
            if self.has_searched or not _is_new_request(saved["request"]):
                self._configured[index] = old
                support.say(f"this start would change {change}; the checkpoint's rate is kept")
            elif obstacle := _obstacle(old, new, own):
                self._configured[index] = old
                support.notify(f"--auto-resume cannot change {change}, because {obstacle}")
            else:
                _scale(optimizer, own, old, new)
                support.say(f"the script has changed {change}; the schedule is scaled accordingly")
                if len(optimizer.param_groups) > len(new):
                    support.notify("parameter groups that the training has added keep their rates")
        return self._configured != earlier


def groups_of(optimizers: Sequence[Any]) -> list[Any]:
    return [getattr(optimizer, "param_groups", []) for optimizer in optimizers]


def _request() -> str:
    return f"{os.environ['MUSTER_JOB_UID']}/{os.environ.get(_REQUEST_VARIABLE, '')}"


def _is_new_request(saved: str) -> bool:
    """The request is unknown if the job's manifest is unreadable."""
    if _REQUEST_VARIABLE not in os.environ:
        return saved.partition("/")[0] != os.environ["MUSTER_JOB_UID"]
    return saved != _request()


def _configured_rate(group: dict[str, Any]) -> float:
    """Returns 0 for an optimizer that chooses its rate itself."""
    rates = (group[key] for key in _CONFIGURED_KEYS if _is_number(group.get(key)))
    return float(next(rates, 0))


def _is_number(value: Any) -> bool:
    return isinstance(value, Real) or (torch.is_tensor(value) and value.numel() == 1)


def _with_parts(schedulers: Sequence[Any]) -> Iterator[Any]:
    for scheduler in schedulers:
        yield scheduler
        yield from _with_parts(getattr(scheduler, "_schedulers", []))


def _steers(scheduler: Any, optimizer: Any) -> bool:
    """Either may refer to a wrapper of the optimizer, such as that of Accelerate."""
    steered = getattr(scheduler, "optimizer", optimizer)
    return getattr(steered, "optimizer", steered) is getattr(optimizer, "optimizer", optimizer)


def _obstacle(old: list[float], new: list[float], schedulers: list[Any]) -> str | None:
    if any(after and not before for before, after in zip(old, new)):
        return "a rate of 0 cannot be scaled"
    for scheduler in schedulers:
        if not isinstance(scheduler, _SCALABLE_SCHEDULERS):
            return f"{type(scheduler).__name__} may restore rates of its own"
        if getattr(scheduler, "eta_min", 0) or any(getattr(scheduler, "min_lrs", [])):
            return f"{type(scheduler).__name__} restores its lowest rate"
    return None


def _scale(optimizer: Any, schedulers: list[Any], old: list[float], new: list[float]) -> None:
    for index, (group, before, after) in enumerate(zip(optimizer.param_groups, old, new)):
        if before == after:
            continue
        for key in _SCALED_KEYS:
            if _is_number(group.get(key)):
                group[key] = group[key] / before * after
        for scheduler in schedulers:
            for name in ("base_lrs", "_last_lr"):
                # Schedulers may share these lists.
                if rates := list(getattr(scheduler, name, [])):
                    rates[index] = rates[index] / before * after
                    setattr(scheduler, name, rates)


def _listing(rates: list[float], others: list[float]) -> str:
    """Lists the rates that differ from the others."""
    return ", ".join(dict.fromkeys(f"{it:g}" for it, other in zip(rates, others) if it != other))
