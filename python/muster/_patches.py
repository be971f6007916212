"""Replaces attributes of a framework's objects for a limited time."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any


class Hook:
    """Takes the place of a method of one object. A copy of that object gets the method back.

    Loaders pickle a data module for their workers, and with it the whole Trainer.
    """

    def __init__(self, owner: Any, name: str, function: Callable[..., Any]) -> None:
        self._owner, self._name, self._function = owner, name, function

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        return self._function(*arguments, **options)

    def __reduce__(self) -> tuple[Any, ...]:
        return getattr, (self._owner, self._name)


@contextmanager
def replaced(owner: Any, **values: Any) -> Iterator[None]:
    """Sets attributes of one object for the duration of a block."""
    previous = {name: vars(owner)[name] for name in values if name in vars(owner)}
    for name, value in values.items():
        vars(owner)[name] = Hook(owner, name, value) if callable(value) else value
    try:
        yield
    finally:
        for name in values:
            vars(owner).pop(name, None)
        vars(owner).update(previous)
