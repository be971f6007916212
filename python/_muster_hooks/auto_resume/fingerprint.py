"""Digests that tell the trainings of one process apart.

They only read attributes. Asking a data set for an item could change its state, and thereby the
result of the training.
"""

from __future__ import annotations

import os
import types
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

import torch

from muster._identity import digest

_SAMPLES = 8
_MAX_ATTRIBUTES = 200
_MAX_VALUES = 2000
_MAX_CHARS = 200
_OPAQUE_TYPES = (type, types.ModuleType, types.FunctionType, torch.nn.Module)


def of_model(model: Any) -> str:
    """Ignores the weights, which a script without a seed initializes differently at each start."""
    shapes = (
        f"{name} {tuple(it.shape) if not torch.nn.parameter.is_lazy(it) else ''}"
        for name, it in model.named_parameters()
    )
    return digest([type(model).__name__, *shapes])


def of_value(value: object) -> str:
    """Samples an object and those that it refers to, the nearest first."""
    copy = os.environ.get("MUSTER_FOLDER_COPY")
    texts = islice(_walk(value), _MAX_VALUES)
    return digest((text.replace(copy, ".") if copy else text)[:_MAX_CHARS] for text in texts)


def _walk(root: object) -> Iterator[str]:
    waiting = deque([root])
    while waiting:
        value = waiting.popleft()
        if isinstance(value, (str, int, float, os.PathLike)):
            yield str(value)
            continue
        yield type(value).__name__
        try:
            waiting.extend(_parts(value))
        except Exception:
            # Such an object fails in the same way at each start, so its type has to be enough.
            continue


def _parts(value: Any) -> list[Any]:
    package = type(value).__module__.partition(".")[0]
    if isinstance(value, torch.Tensor):
        return [*value.shape, *(_element(value, index) for index in _positions(value.numel()))]
    if package == "numpy" and hasattr(value, "shape"):
        return [*value.shape, *value.flat[_positions(value.size)].tolist()]
    if package == "pandas" and hasattr(value, "iloc"):
        return [*value.shape, value.iloc[_positions(len(value))].to_numpy().tolist()]
    if package == "datasets" and hasattr(value, "with_format") and hasattr(value, "num_rows"):
        # Its attributes name cache files, which differ between nodes.
        return [len(value), value.with_format("arrow")[_positions(len(value))].to_pydict()]
    if isinstance(value, Mapping):
        return [len(value), *(it for pair in islice(value.items(), _MAX_ATTRIBUTES) for it in pair)]
    if isinstance(value, (list, tuple, range)):
        return [len(value), *_sample(value)]
    if isinstance(value, _OPAQUE_TYPES):
        return []
    return list(getattr(value, "__dict__", {}).values())[:_MAX_ATTRIBUTES]


def _element(tensor: Any, index: int) -> Any:
    """Unlike `reshape`, this does not copy a tensor that is not contiguous."""
    coordinates = []
    for length in reversed(tensor.shape):
        index, coordinate = divmod(index, length)
        coordinates.append(coordinate)
    return tensor[tuple(reversed(coordinates))].item()


def _sample(values: Sequence[Any]) -> list[Any]:
    return [values[index] for index in _positions(len(values))]


def _positions(length: int) -> list[int]:
    """Spreads the positions evenly from the first to the last."""
    count = min(length, _SAMPLES)
    return [index * (length - 1) // max(count - 1, 1) for index in range(count)]
