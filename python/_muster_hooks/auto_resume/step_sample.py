"""Takes the fingerprint of a step without waiting for a device."""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Mapping
from itertools import islice
from typing import Any, TypedDict

import torch

from muster._identity import digest

from ..observer.snapshots import Snapshot
from . import fingerprint
from .generators import attributes_of

BATCH = "batch"
RATES = "learning rates"
TRAINED = "set of trained parameters"
WEIGHTS = "initial weights"
LOSS = "loss"
PARTS = (BATCH, RATES, TRAINED, WEIGHTS, LOSS)

_MAX_TENSORS = 64
_MAX_LOSSES = 64
_MAX_OBJECTS_PER_BATCH = 1000
_POLL_SECONDS = 0.001
# The same weights and the same batch give these relative differences with other kernels.
_HOST_TOLERANCE = 1e-5
_DEVICE_TOLERANCE = 5e-3
# The rounding of a loss near zero is that of its terms.
_MIN_LOSS_SCALE = 0.02


class Fingerprint(TypedDict):
    """Holds digests and losses, but no data. What is not known is left out."""

    digests: dict[str, str]
    losses: list[float]
    tolerance: float


class StepSample:
    """Collects values of one step, which arrive from a device later."""

    def __init__(self, model: Any, optimizers: list[Any]) -> None:
        self._parameters = list(model.parameters())
        self._trained = digest(str(it.requires_grad) for it in self._parameters)
        self._values = {name: _Values() for name in (BATCH, RATES, WEIGHTS)}
        self._losses = Snapshot(torch)
        self._loss_count = 0
        self._tolerance = _HOST_TOLERANCE
        for optimizer in optimizers:
            for group in getattr(optimizer, "param_groups", []):
                self._values[RATES].add(group.get("lr"))

    def add_batch(self, batch: Any) -> None:
        leaves = _leaves(batch)
        # Beside tensors, other values are often paths or identifiers that no step depends on.
        for leaf in [it for it in leaves if torch.is_tensor(it)] or leaves:
            self._values[BATCH].add(leaf)

    def add_weights(self) -> None:
        """Only for the moment of a checkpoint. After a step, they differ by rounding."""
        for parameter in self._parameters[:: len(self._parameters) // _MAX_TENSORS + 1]:
            self._values[WEIGHTS].add(parameter)

    def add_loss(self, loss: Any) -> None:
        is_number = torch.is_tensor(loss) and loss.is_floating_point() and loss.numel() == 1
        if is_number and self._loss_count < _MAX_LOSSES:
            self._loss_count += 1
            self._losses.add(loss)
            of_kernels = _HOST_TOLERANCE if loss.is_cpu else _DEVICE_TOLERANCE
            self._tolerance = max(self._tolerance, of_kernels, 2 * torch.finfo(loss.dtype).eps)

    def is_ready(self) -> bool:
        return self._losses.is_ready() and all(
            it.tensors.is_ready() for it in self._values.values()
        )

    def result(self) -> Fingerprint:
        """Waits for the device, unless the sample is ready."""
        while not self.is_ready():
            time.sleep(_POLL_SECONDS)
        digests = {
            TRAINED: self._trained,
            **{name: it.digest() for name, it in self._values.items()},
        }
        return Fingerprint(
            digests={name: it for name, it in digests.items() if it},
            losses=[part[0] for part in self._losses.parts()],
            tolerance=self._tolerance,
        )


class _Values:
    def __init__(self) -> None:
        self.tensors = Snapshot(torch)
        self._tensor_count = 0
        self._texts: list[str] = []

    def add(self, value: Any) -> None:
        if not torch.is_tensor(value):
            self._texts.append(fingerprint.of_value(value))
        elif self._tensor_count < _MAX_TENSORS:
            self._tensor_count += 1
            self.tensors.add(value)

    def digest(self) -> str | None:
        texts = [*self._texts, *map(repr, self.tensors.parts())]
        return digest(texts) if texts else None


def _leaves(batch: Any) -> list[Any]:
    leaves = []
    waiting = deque([batch])
    for _ in range(_MAX_OBJECTS_PER_BATCH):
        if not waiting:
            break
        value = waiting.popleft()
        if isinstance(value, (torch.Tensor, str, int, float)) or type(value).__module__ == "numpy":
            leaves.append(value)
        elif isinstance(value, (list, tuple)):
            waiting.extend(value[:_MAX_TENSORS])
        elif not callable(value) or hasattr(value, "keys"):
            members = value if isinstance(value, Mapping) else attributes_of(value)
            # The order of keys that come from a set differs between processes.
            waiting.extend(members[key] for key in islice(sorted(members, key=str), _MAX_TENSORS))
    return leaves


def compare(earlier: Fingerprint, later: Fingerprint) -> dict[str, bool]:
    """Returns whether they agree, for each part that both have."""
    digests = earlier["digests"]
    result = {name: it == digests[name] for name, it in later["digests"].items() if name in digests}
    if earlier["losses"] and later["losses"]:
        tolerance = max(earlier["tolerance"], later["tolerance"])
        result[LOSS] = len(earlier["losses"]) == len(later["losses"]) and all(
            math.isclose(one, other, rel_tol=tolerance, abs_tol=tolerance * _MIN_LOSS_SCALE)
            or (math.isnan(one) and math.isnan(other))
            for one, other in zip(earlier["losses"], later["losses"])
        )
    return result


def is_reproducible(earlier: Fingerprint, later: Fingerprint) -> bool:
    """Whether the losses of later steps can be compared, in which rounding errors would grow."""
    return earlier["losses"] == later["losses"] and later["tolerance"] == _HOST_TOLERANCE
