"""Reads a request as the columns of a table, without changing any value."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np

from .model import Array, Objects, RequestError, Values
from .v1 import read_objects

Columns = dict[str, list[Any]]
"""Lists of equal length, which hold None, booleans, numbers and text."""

MAX_EXACT_FLOAT = 2**53
_LIGHTGBM_NAME = re.compile(r"Column_(\d{1,9})")
"""LightGBM records these for an array, so they also order inputs that have an order."""
_NUMBERED = re.compile(r"(?:[xfv]|col|column|feat|feature|input)?[-_ ]?(\d{1,9})", re.IGNORECASE)
"""Keys that say nothing but a position. A name such as `lag_1` may come after `lag_2`."""
_ORDER_VARIABLE = "MODEL_COLUMNS"


def _given_order() -> list[str]:
    return [name.strip() for name in os.environ.get(_ORDER_VARIABLE, "").split(",") if name.strip()]


class Table(NamedTuple):
    columns: Columns
    is_named: bool
    """Whether the request gave columns, and not a matrix."""


@dataclass
class Layout:
    """The columns that a model takes."""

    names: Sequence[str] = ()
    width: int | None = None
    optional: Collection[str] = ()
    binary: Collection[str] = ()
    """The columns whose bytes are not text."""
    follows_kserve: bool = True
    keeps_lists: bool = False
    """Whether a list or an object in a row is one value, if another column has plain values."""
    order: Sequence[str] = field(default_factory=_given_order)
    """The names that the user has given to the columns of a model that has none."""

    def read(self, values: Values) -> Table:
        """Returns the columns in the model's order, and leaves out all others."""
        values = self.unnest(values)
        if self.is_matrix(values):
            columns = self._read_matrix(*next(iter(values.items())))
            return Table(self._decode(columns), is_named=False)

        columns = self._select(values)
        has_rows = isinstance(values, Objects) and values.rows
        if not (self.keeps_lists and has_rows and any(map(_is_flat, columns.values()))):
            columns = _align(columns)
        return Table(self._decode(columns), is_named=True)

    def read_numbers(self, values: Values) -> Array:
        """Returns the rows as floats. A matrix of numbers needs no work for each value."""
        if self.is_matrix(values):
            try:
                matrix = np.asarray(next(iter(values.values())), dtype=np.float64)
            except (TypeError, ValueError, OverflowError):
                pass
            else:
                if matrix.ndim == 2 and matrix.size and matrix.shape[1] == self.width:
                    return matrix
        return as_numbers(self.read(values).columns)

    def is_matrix(self, values: Values) -> bool:
        if len(values) != 1:
            return False
        if isinstance(values, Objects) and any(len(row) > 1 for row in values.rows):
            return False

        [(name, value)] = values.items()
        if not name:
            return True
        if isinstance(value, np.ndarray):
            width = value.shape[1] if value.ndim == 2 else None
        else:
            has_rows = isinstance(value, list) and value and isinstance(value[0], list)
            width = len(value[0]) if has_rows else None
        if name in self.names:
            return len(self.names) > 1 and width == len(self.names)
        return width is not None

    def unnest(self, values: Values) -> Values:
        """Reads instances that are lists of objects, which KServe accepts."""
        instances = values.get("")
        first = instances[0] if isinstance(instances, list) and instances else None
        if not (isinstance(first, list) and first and isinstance(first[0], dict)):
            return values

        rows = []
        for parts in values[""]:
            if not (isinstance(parts, list) and set(map(type, parts)) == {dict}):
                raise RequestError("either all instances must be lists of objects, or none")
            merged = {name: cell for part in parts for name, cell in part.items()}
            if not self.follows_kserve and len(merged) == sum(map(len, parts)):
                rows.append(merged)
            else:
                rows += [{**dict.fromkeys(self._known(merged)), **part} for part in parts]
        return read_objects(rows, takes_partial_rows=True)

    def _known(self, given: Collection[str]) -> list[str]:
        """Leaves out extra columns, so that a request cannot multiply their number by its rows."""
        if self.names:
            return [name for name in given if {name, name.replace(" ", "_")} & set(self.names)]
        return list(given)[: self.width or 0]

    def _read_matrix(self, name: str, value: Any) -> Columns:
        rows = value.tolist() if isinstance(value, np.ndarray) else value
        if not isinstance(rows, list) or not rows:
            raise RequestError(f"input {name} must be a list of rows")
        if self.width == 1 and _is_flat(rows):
            rows = [[cell] for cell in rows]

        width = self.width or (len(rows[0]) if isinstance(rows[0], list) else 0)
        if not all(isinstance(row, list) and len(row) == width for row in rows):
            listed = f": {', '.join(self.names)}" if self.names else ""
            raise RequestError(f"the model needs a list of rows with {width} features each{listed}")

        names = self.names or [str(index) for index in range(width)]
        columns = {name: list(cells) for name, cells in zip(names, zip(*rows))}
        for name, cells in columns.items():
            if not _is_flat(cells):
                raise RequestError(f"column {name} must have one value in each row")
        return columns

    def _select(self, values: Values) -> Values:
        if not self.names:
            return self._order(values)

        # LightGBM writes the spaces in names as underscores.
        given = {**{name.replace(" ", "_"): values[name] for name in values}, **values}
        rows = values.rows if isinstance(values, Objects) else ()
        selected = {}
        for name in self.names:
            if name in given:
                selected[name] = given[name]
            elif name not in self.optional:
                raise RequestError(
                    f"column {name} is missing; the model has {', '.join(self.names)}"
                )
            elif any(name in row for row in rows):
                selected[name] = [row.get(name) for row in rows]
        if not selected:
            raise RequestError(f"the request has none of the columns {', '.join(self.names)}")
        return selected

    def _order(self, values: Values) -> Values:
        """Orders the columns for a model that knows only their positions."""
        if self.order:
            if self.width not in (None, len(self.order)):
                raise RequestError(f"{_ORDER_VARIABLE} must list the model's {self.width} features")
            return Layout(self.order)._select(values)
        if isinstance(values, Objects) and any(len(row) != len(values) for row in values.rows):
            raise RequestError("all instances must name the same columns")
        if self.width not in (None, len(values)):
            raise RequestError(
                f"the model has {self.width} features without names, but got {', '.join(values)}"
            )

        names = _by_number(values, _LIGHTGBM_NAME, 0)
        if not names and isinstance(values, Objects) and len(values) > 1:
            names = _by_number(values, _NUMBERED, 0) or _by_number(values, _NUMBERED, 1)
            if not names:
                raise unordered(values)
        return {name: values[name] for name in names or values}

    def _decode(self, columns: Columns) -> Columns:
        for name, cells in columns.items():
            if name not in self.binary and bytes in set(map(type, cells)):
                try:
                    columns[name] = [_text(cell) for cell in cells]
                except UnicodeDecodeError:
                    raise RequestError(f"column {name} is not text in UTF-8") from None
        return columns


def _by_number(names: Collection[str], pattern: re.Pattern[str], first: int) -> list[str]:
    """Returns the names in the order of their numbers, if those count up from `first`."""
    numbered = {int(match[1]): match[0] for match in filter(None, map(pattern.fullmatch, names))}
    numbers = range(first, first + len(names))
    return [numbered[number] for number in numbers] if numbered.keys() == set(numbers) else []


def unordered(names: Collection[str]) -> RequestError:
    return RequestError(
        "the model was trained without column names, and the keys of an object have no order: "
        f"{', '.join(sorted(names))}; send each row as a list, or set the variable "
        f"{_ORDER_VARIABLE} to the names in the order of training, separated by commas"
    )


def _text(cell: Any) -> Any:
    return cell.decode() if isinstance(cell, bytes) else cell


def _is_flat(cells: list[Any]) -> bool:
    return set(map(type, cells)).isdisjoint((list, dict))


def _align(values: Values) -> Columns:
    """KServe's clients also write a column as lists, or as an object by row label."""
    columns = {}
    for name, value in values.items():
        if isinstance(value, np.ndarray):
            if value.size != max(value.shape, default=1):
                raise RequestError(f"column {name} must have the shape [N] or [N, 1]")
            columns[name] = value.ravel().tolist()
        else:
            columns[name] = value if isinstance(value, list) else [value]

    first = next(iter(columns), "")
    if not all(map(_is_flat, columns.values())):
        labelled = {name: dict(_label(name, cells, ())) for name, cells in columns.items()}
        for name, cells in labelled.items():
            if cells.keys() != labelled[first].keys():
                raise RequestError(f"columns {first} and {name} must have the same rows")
            columns[name] = [cells[label] for label in labelled[first]]

    if not columns.get(first):
        raise RequestError(f"column {first} is empty" if columns else "the rows have no columns")
    for name in columns:
        if len(columns[name]) != len(columns[first]):
            raise RequestError(f"columns {first} and {name} must have the same number of values")
    return columns


def _label(name: str, value: Any, path: tuple[Any, ...]) -> Iterator[tuple[Any, Any]]:
    """Yields each value with its place. A value has the place of a list that holds only it."""
    if not isinstance(value, (list, dict)):
        while path[-1:] == (0,):
            path = path[:-1]
        yield path, value
        return
    if not value:
        raise RequestError(f"column {name} has an empty list or object")
    for key, item in value.items() if isinstance(value, dict) else enumerate(value):
        yield from _label(name, item, (*path, key))


def is_null(cell: Any) -> bool:
    return cell is None or cell != cell


def as_floats(name: str, cells: Any) -> Array:
    try:
        return np.array(cells, dtype=np.float64)
    except (TypeError, ValueError, OverflowError) as error:
        raise RequestError(f"column {name} must hold numbers: {error}") from None


def as_numbers(columns: Columns) -> Array:
    return np.stack([as_floats(name, cells) for name, cells in columns.items()], axis=1)


def as_objects(columns: Columns) -> Array:
    return np.array(list(zip(*columns.values())), dtype=object)


def has_text(columns: Columns) -> bool:
    return any(str in set(map(type, cells)) for cells in columns.values())


def as_matrix(columns: Columns) -> Array:
    """Returns floats, unless there is text."""
    return as_objects(columns) if has_text(columns) else as_numbers(columns)


def read_array(name: str, value: Any) -> Array:
    """Reads an input of any shape as floats, unless it has text or large integers."""
    cells = np.array(value, dtype=object)
    flat = cells.ravel().tolist()
    if not flat or not _is_flat(flat):
        raise RequestError("all rows must have the same number of values")
    if set(map(type, flat)) == {int} and max(map(abs, flat)) > MAX_EXACT_FLOAT:
        return np.array(flat).reshape(cells.shape)
    return as_matrix({name: [_text(cell) for cell in flat]}).reshape(cells.shape)
