"""Restores the attributes that a training has changed, and that no `state_dict` holds.

What has not changed since the start is not saved, so a user's edit of it counts after `--resume`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypedDict

import torch

from .generators import attributes_of

_NUMBER_TYPES = (bool, int, float, type(None))
_CONTAINER_TYPES = (list, dict, set)


class SavedNumbers(TypedDict):
    changed: dict[str, dict[str, Any]]
    skipped: list[str]
    """The objects in which more than numbers has changed."""


class Numbers:
    """Tracks the numbers and Booleans among the attributes of some objects.

    A number may describe another attribute, as the length of a cache does. An object is therefore
    left alone if any of its other attributes has changed.
    """

    def __init__(self, find: Callable[[], dict[str, Any]]) -> None:
        self._find = find
        self._initial = {path: _split(it) for path, it in find().items()}

    def capture(self) -> SavedNumbers:
        saved = SavedNumbers(changed={}, skipped=[])
        for path, owner in self._find().items():
            numbers, others = _split(owner)
            initial, initial_others = self._initial.get(path, ({}, None))
            if others != initial_others:
                saved["skipped"].append(path)
            elif changed := dict(numbers.items() - initial.items()):
                saved["changed"][path] = changed
        return saved

    def restore(self, saved: SavedNumbers) -> None:
        """Also undoes changes that only the restart has caused."""
        skipped = set(saved["skipped"])
        for path, owner in self._find().items():
            initial, initial_others = self._initial.get(path, ({}, None))
            if path not in skipped and _split(owner)[1] == initial_others:
                attributes_of(owner).update({**initial, **saved["changed"].get(path, {})})


def _split(owner: Any) -> tuple[dict[str, Any], dict[str, Any]]:
    """Returns an object's numbers, and the identities of its other attributes."""
    attributes = dict(attributes_of(owner))
    if issubclass(type(owner), torch.nn.Module):
        # The private attributes of a module are mostly the bookkeeping of frameworks.
        attributes = {
            name: it
            for name, it in attributes.items()
            if name[0] != "_" or issubclass(type(it), torch.Tensor)
        }
        attributes.update([*owner.named_buffers(recurse=False), *owner.named_children()])
    numbers = {name: it for name, it in attributes.items() if type(it) in _NUMBER_TYPES}
    return numbers, {name: _identity(it) for name, it in attributes.items() if name not in numbers}


def _identity(value: Any) -> Any:
    """Holds no reference, which would keep a replaced tensor in memory."""
    if type(value) is str:
        return value
    if type(value) in _CONTAINER_TYPES:
        # A list that collects the outputs of an epoch is often replaced by a new one.
        return (id(value), len(value)) if value else type(value)
    return id(value), value.numel() if type(value) is torch.Tensor else None


class SavedChanges(TypedDict):
    settings: dict[str, Any]
    numbers: SavedNumbers


class ModelChanges:
    """Tracks which parameters train, the modes of the modules, and their numbers.

    Args:
        settings: The owners of further attributes that callbacks change, by the attribute's name.
    """

    def __init__(self, model: Any, **settings: Any) -> None:
        self._model, self._other_settings = model, settings
        self._numbers = Numbers(lambda: dict(model.named_modules()))
        self._initial = self._values()

    def capture(self) -> SavedChanges:
        changed = {key: it for key, it in self._values().items() if it != self._initial.get(key)}
        return SavedChanges(settings=changed, numbers=self._numbers.capture())

    def restore(self, saved: SavedChanges) -> None:
        self._numbers.restore(saved["numbers"])
        for key, (owner, name) in self._settings().items():
            value = saved["settings"].get(key)
            if value is not None and value != getattr(owner, name):
                setattr(owner, name, value)

    def _values(self) -> dict[str, Any]:
        return {key: getattr(owner, name) for key, (owner, name) in self._settings().items()}

    def _settings(self) -> dict[str, tuple[Any, str]]:
        found = {name: (owner, name) for name, owner in self._other_settings.items()}
        for path, module in self._model.named_modules():
            found[f"{path}.training"] = (module, "training")
        for path, parameter in self._model.named_parameters():
            found[f"{path}.requires_grad"] = (parameter, "requires_grad")
        return found
