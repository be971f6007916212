"""Finds the random generators from which a data loader may draw, and copies their states."""

from __future__ import annotations

import ctypes
import pickle
import random
import sys
import types
from collections import deque
from typing import Any

import torch

States = dict[str, bytes]
"""The state of each generator, by its name or its path."""

_MAX_OBJECTS = 300
# A longer container holds data.
_MAX_ITEMS = 16
_LEAF_TYPES = (
    *(str, bytes, int, float, type(None), torch.Tensor),
    *(type, types.ModuleType, types.FunctionType, types.MethodType),
)


def reachable(roots: dict[str, Any]) -> dict[str, Any]:
    """Returns the nearest objects that the roots refer to, by their paths. It runs none of them."""
    found: dict[str, Any] = {}
    seen = set()
    waiting = deque(roots.items())
    while waiting and len(found) < _MAX_OBJECTS:
        path, value = waiting.popleft()
        if id(value) not in seen and not issubclass(type(value), _LEAF_TYPES):
            seen.add(id(value))
            found[path] = value
            waiting.extend((f"{path}.{name}", it) for name, it in _members(value).items())
    return found


def attributes_of(value: Any) -> dict[str, Any]:
    """Like `vars`, but also for an object that has none."""
    try:
        attributes: dict[str, Any] = object.__getattribute__(value, "__dict__")
    except Exception:
        # A proxy may raise any error.
        return {}
    return attributes


def _members(value: Any) -> dict[Any, Any]:
    if type(value) in (list, tuple):
        return dict(enumerate(value)) if len(value) <= _MAX_ITEMS else {}
    if issubclass(type(value), dict):
        items = list(dict.items(value)) if dict.__len__(value) <= _MAX_ITEMS else []
        return {key: it for key, it in items if type(key) in (str, int)}
    return dict(attributes_of(value))


class Generators:
    """The host's global generators, and those that the roots refer to."""

    GLOBAL_NAMES = frozenset(["python", "numpy", "torch"])

    def __init__(self, roots: dict[str, Any]) -> None:
        self._all: dict[str, Any] = {"python": random, "torch": torch.default_generator}
        kinds = [random.Random, torch.Generator]
        if numpy := sys.modules.get("numpy"):
            self._all["numpy"] = numpy.random
            kinds += [numpy.random.RandomState, numpy.random.Generator]
        self._all.update({path: it for path, it in reachable(roots).items() if type(it) in kinds})

    def capture(self) -> States:
        return {name: _state_of(generator) for name, generator in self._all.items()}

    def restore(self, states: States) -> None:
        for name, generator in self._all.items():
            if name in states:
                _set_state(generator, states[name])


def bytes_of(tensor: torch.Tensor) -> bytes:
    """Copies a dense tensor on the CPU. Pickling it would be too slow for each batch."""
    tensor = tensor.contiguous()
    return ctypes.string_at(tensor.data_ptr(), tensor.numel() * tensor.element_size())


def _state_of(generator: Any) -> bytes:
    if type(generator) is torch.Generator:
        return bytes_of(generator.get_state())
    if _has_bit_generator(generator):
        return pickle.dumps(generator.bit_generator.state)
    if hasattr(generator, "getstate"):
        return pickle.dumps(generator.getstate())
    return pickle.dumps(generator.get_state(legacy=False))


def _set_state(generator: Any, state: bytes) -> None:
    if type(generator) is torch.Generator:
        generator.set_state(torch.frombuffer(bytearray(state), dtype=torch.uint8))
    elif _has_bit_generator(generator):
        generator.bit_generator.state = pickle.loads(state)
    elif hasattr(generator, "getstate"):
        generator.setstate(pickle.loads(state))
    else:
        generator.set_state(pickle.loads(state))


def _has_bit_generator(generator: Any) -> bool:
    # `numpy.random` has a submodule of that name.
    return not isinstance(generator, types.ModuleType) and hasattr(generator, "bit_generator")
