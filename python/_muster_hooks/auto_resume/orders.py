"""Copies and restores the indices that a sampler keeps, and shuffles in place in each epoch.

Each order of such a sampler depends on the previous one, so its generator alone does not repeat it.
"""

from __future__ import annotations

import sys
from array import array
from numbers import Integral
from typing import Any

import torch

from .generators import States, attributes_of, bytes_of

# A copy takes 8 bytes for each index, and is kept for a whole pass.
_MAX_INDICES = 10_000_000


class Orders:
    """Follows the sequences of integers that samplers have at first, by their paths.

    A sequence that a sampler creates later is left alone: after a restart, its attribute may still
    name another one, such as the data set's own indices.
    """

    def __init__(self, samplers: dict[str, Any]) -> None:
        self._sequences = {
            f"{path}.{name}": value
            for path, sampler in samplers.items()
            for name, value in attributes_of(sampler).items()
            if _pack(value)
        }

    def capture(self) -> States:
        found = {path: _pack(indices) for path, indices in self._sequences.items()}
        return {path: packed for path, packed in found.items() if packed}

    def restore(self, states: States) -> None:
        """Only reorders, so that a sampler with other indices after an edit keeps them."""
        for path, indices in self._sequences.items():
            current = _pack(indices) if path in states else None
            if not current or current == states[path]:
                continue
            saved = _unpack(states[path])
            if torch.equal(saved.sort().values, _unpack(current).sort().values):
                indices[:] = saved if type(indices) is torch.Tensor else saved.tolist()


def _pack(value: Any) -> bytes | None:
    """Returns `None` for anything but a list, array or tensor of indices that can be shuffled."""
    numpy = sys.modules.get("numpy")
    if type(value) is list and 0 < len(value) <= _MAX_INDICES and isinstance(value[0], Integral):
        try:
            return array("q", value).tobytes()
        except (TypeError, OverflowError):
            return None

    if type(value) is torch.Tensor and value.dtype in (torch.int32, torch.int64):
        is_dense = value.device.type == "cpu" and value.layout is torch.strided
        if is_dense and value.ndim == 1 and 0 < len(value) <= _MAX_INDICES:
            return bytes_of(value.long())

    if numpy and type(value) is numpy.ndarray and value.dtype.kind in "iu":
        is_vector = value.ndim == 1 and len(value) <= _MAX_INDICES
        return bytes(value.astype("int64").data) if is_vector and value.flags.writeable else None
    return None


def _unpack(packed: bytes) -> torch.Tensor:
    return torch.frombuffer(bytearray(packed), dtype=torch.int64)
