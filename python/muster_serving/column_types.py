"""Gives columns the types that pandas would, without letting one row decide that of another.

pandas turns the integers of a column into floats as soon as any row has a null or a fraction.
Where a model can tell the difference, rows of different types are predicted separately.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Sequence
from typing import Any

import numpy as np

from .model import Array, RequestError, Tensors, object_array
from .table import MAX_EXACT_FLOAT, Columns, as_floats, is_null

_DATE = re.compile(r"\d{4}-\d\d-\d\d([T ]\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d:?\d\d)?)?")


def has_large_integers(columns: Columns) -> bool:
    return any(
        type(cell) is int and abs(cell) > MAX_EXACT_FLOAT
        for cells in columns.values()
        for cell in cells
    )


def infer(name: str, cells: list[Any], keeps_integers: bool) -> Array:
    types = set(map(type, cells))
    if not types.isdisjoint((str, list, dict)):
        return objects(cells, np.nan)
    if keeps_integers and types in ({int}, {bool}):
        return np.array(cells)
    return as_floats(name, cells)


def objects(cells: list[Any], null: Any) -> Array:
    """Returns the cells with `null` for each missing value."""
    return object_array([null if is_null(cell) else cell for cell in cells])


def are_dates(cells: list[Any]) -> bool:
    return all(is_null(cell) or (type(cell) is str and _DATE.fullmatch(cell)) for cell in cells)


def dates(name: str, cells: list[Any]) -> Any:
    import pandas

    if not are_dates(cells):
        raise RequestError(f"column {name} must hold dates, such as 2030-01-31T12:00:00")
    try:
        stamps = [pandas.Timestamp(cell) for cell in cells]
        return pandas.Series(pandas.DatetimeIndex(stamps))
    except (TypeError, ValueError) as error:
        raise RequestError(f"column {name} must hold dates in one time zone: {error}") from None


def row_types(columns: Columns) -> list[Hashable]:
    """Returns the types that each row has in the columns where rows differ."""
    mixed = []
    for cells in columns.values():
        # A null changes neither text nor floats.
        null_type = str if str in set(map(type, cells)) else float
        types = [null_type if is_null(cell) else type(cell) for cell in cells]
        if len(set(types)) > 1:
            mixed.append(types)
    return list(zip(*mixed))


def predict_in_groups(keys: Sequence[Hashable], predict: Callable[[list[int]], Tensors]) -> Tensors:
    """Predicts the rows that have the same key together, and returns all in their order."""
    groups: dict[Hashable, list[int]] = {}
    for row, key in enumerate(keys):
        groups.setdefault(key, []).append(row)

    results = [predict(rows) for rows in groups.values()]
    if len(results) == 1:
        return results[0]
    for rows, result in zip(groups.values(), results):
        has_rows = all(array.shape[:1] == (len(rows),) for array in result.values())
        if not has_rows or result.keys() != results[0].keys():
            # The model does not answer row by row, so it needs the table as a whole.
            return predict(list(range(len(keys))))

    order = np.argsort(np.concatenate(list(groups.values())))
    return {name: _join([result[name] for result in results])[order] for name in results[0]}


def _join(arrays: list[Array]) -> Array:
    """Keeps integers exact, which NumPy would convert if other rows have floats or text."""
    kinds = {array.dtype.kind for array in arrays}
    is_exact = len(kinds) == 1 or (
        kinds <= set("iuf") and not any((abs(array) > MAX_EXACT_FLOAT).any() for array in arrays)
    )
    return np.concatenate(arrays if is_exact else [array.astype(object) for array in arrays])


def take(columns: Columns, rows: list[int]) -> Columns:
    return {name: [cells[row] for row in rows] for name, cells in columns.items()}
