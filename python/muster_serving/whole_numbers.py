"""Finds out whether a model's own code takes the JSON number 2 as an integer or as a float.

JavaScript and Go write the float 2.0 as 2, and such code does not record its training types. Most
code gives the same result for both. `astype(str)` and a product that overflows do not.
"""

from __future__ import annotations

import copy
import os
from collections.abc import Callable
from functools import cached_property, partial
from typing import Any

import numpy as np

from . import column_types
from .estimator_schema import Schema
from .model import RequestError, Tensors
from .table import Columns

Predict = Callable[[Any, Columns], Tensors]
"""Calls the given model."""
_VARIABLE = "MODEL_WHOLE_NUMBERS"
_INTEGERS, _FLOATS = "integers", "floats"


class WholeNumbers:
    def __init__(self, model: Any) -> None:
        self._model = model
        self._setting = os.environ.get(_VARIABLE, "")
        if self._setting not in ("", _INTEGERS, _FLOATS):
            raise ValueError(f"{_VARIABLE} must be {_INTEGERS} or {_FLOATS}, not {self._setting}")

    def predict(self, call: Predict, columns: Columns, has_types: bool) -> Tensors:
        """Takes rows of equal types. With `has_types`, floats are only tried after an error."""
        names = _integer_columns(columns)
        if not names or self._setting == _INTEGERS:
            return call(self._model, columns)
        if self._setting == _FLOATS:
            return call(self._model, _as_floats(columns))

        count = len(columns[names[0]])
        try:
            from_integers = call(self._model, columns)
        except RequestError:
            from_floats = self._try_floats(call, columns)
            if from_floats is None:
                raise
            return self._predict_each_row(call, columns, has_types, from_floats)

        from_floats = None if has_types else self._try_floats(call, columns)
        if from_floats is None:
            return from_integers
        rows = _differing_rows(from_integers, from_floats, count)
        if not rows:
            return from_integers

        differing = column_types.take(columns, rows)
        unseen_integers = self._watched.find_unseen(call, differing)
        unseen_floats = self._watched.find_unseen(call, _as_floats(differing))
        if unseen_floats < unseen_integers:
            return from_floats
        if unseen_integers < unseen_floats:
            return from_integers

        is_random = _differing_rows(from_integers, call(self._model, columns), count)
        if is_random:
            return from_integers
        raise RequestError(
            f"the model's result depends on whether the whole numbers in {', '.join(names)} are "
            f"integers or floats; set the variable {_VARIABLE} to {_FLOATS}, or to {_INTEGERS} if "
            "requests write every float with a decimal point"
        )

    def _try_floats(self, call: Predict, columns: Columns) -> Tensors | None:
        try:
            return call(self._model, _as_floats(columns))
        except RequestError:
            return None

    def _predict_each_row(
        self, call: Predict, columns: Columns, has_types: bool, whole: Tensors
    ) -> Tensors:
        """One row's error must not decide the type for the others."""
        count = len(next(iter(columns.values())))

        def predict(rows: list[int]) -> Tensors:
            if len(rows) == count:
                return whole
            return self.predict(call, column_types.take(columns, rows), has_types)

        return column_types.predict_in_groups(range(count), predict)

    @cached_property
    def _watched(self) -> _WatchedModel:
        return _WatchedModel(self._model)


class _WatchedModel:
    """A copy of a model that notes where its encoders get text that training did not have."""

    def __init__(self, model: Any) -> None:
        self._model = copy.deepcopy(model)
        self._unseen: dict[int, list[tuple[int, int]]] = {}
        for encoder in Schema(self._model).estimators:
            if type(encoder).__module__.startswith("sklearn.") and hasattr(encoder, "categories_"):
                encoder.transform = partial(self._transform, encoder)

    def find_unseen(self, call: Predict, columns: Columns) -> set[Any]:
        self._unseen.clear()
        call(self._model, columns)
        return {(encoder, place) for encoder, places in self._unseen.items() for place in places}

    def _transform(self, encoder: Any, features: Any) -> Any:
        result = type(encoder).transform(encoder, features)
        places = self._unseen[id(encoder)] = []
        for index, cells in enumerate(np.asarray(features, dtype=object).T):
            known = set(encoder.categories_[index].tolist())
            for row, cell in enumerate(cells):
                if isinstance(cell, str) and cell not in known:
                    places.append((row, index))
        return result


def _as_floats(columns: Columns) -> Columns:
    floats = {name: list(map(float, columns[name])) for name in _integer_columns(columns)}
    return {**columns, **floats}


def _integer_columns(columns: Columns) -> list[str]:
    """Leaves out those that floats cannot hold exactly."""
    return [
        name
        for name, cells in columns.items()
        if set(map(type, cells)) == {int} and not column_types.has_large_integers({name: cells})
    ]


def _differing_rows(first: Tensors, second: Tensors, count: int) -> list[int]:
    differs = np.zeros(count, dtype=bool)
    for name, one in first.items():
        other = second[name]
        if one.shape != other.shape:
            return list(range(count))
        if {one.dtype.kind, other.dtype.kind} <= set("iuf"):
            # Threads may add the same numbers in another order.
            is_equal = np.isclose(one, other, rtol=1e-9, atol=1e-12, equal_nan=True)
        else:
            is_equal = np.asarray((one == other) | ((one != one) & (other != other)))
        has_rows = one.shape[:1] == (count,)
        differs |= ~is_equal.reshape(count if has_rows else 1, -1).all(axis=1)
    return [int(row) for row in np.flatnonzero(differs)]
