"""The pandas categories of LightGBM and XGBoost models.

These models are trained on each value's position among its column's categories, its code. The
libraries translate only a DataFrame's `category` columns, and take any other number as a code.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from .model import Array, RequestError, Values
from .table import MAX_EXACT_FLOAT, Layout, as_numbers, as_objects, is_null

VARIABLE = "MODEL_CATEGORIES"
_CODES = "codes"
_ADVICE = (
    f'set the variable {VARIABLE} to the categories in training order, as in {{"plan": '
    f'["free", "pro"]}}, or to "{_CODES}" if requests hold codes'
)


class Column:
    """The categories of one feature."""

    def __init__(self, name: str, categories: Sequence[Any]) -> None:
        self.name = name
        self.categories = [_plain(category) for category in categories]
        self.is_text = any(isinstance(category, str) for category in self.categories)
        self._codes = {_key(category): code for code, category in enumerate(self.categories)}
        if len(self._codes) < len(self.categories):
            raise ValueError(f"the categories of {name} are not distinct as text")
        self._rounded: dict[float, list[int]] = {}
        for category, code in self._codes.items():
            if isinstance(category, int) and abs(category) >= MAX_EXACT_FLOAT:
                self._rounded.setdefault(float(category), []).append(code)

    def code(self, value: Any) -> float | None:
        """Returns NaN for a missing value, and None for one that is not a category."""
        if value is None or value != value:
            return np.nan
        if self.is_word(value):
            return self._codes.get(value)

        number = float(value)
        code = self._find(value)
        if self.is_text and code is None:
            if not self.is_code(value) or self._spells_another(number):
                raise RequestError(f"the categories of {self.name} are text, but got {value}")
            return number
        return code

    def _find(self, value: Any) -> int | None:
        """Looks up a number. As a float, a large integer has lost its last digits."""
        if isinstance(value, str):
            value = int(value) if value.removeprefix("-").isdecimal() else float(value)
        if not self._rounded:
            return self._codes.get(float(value))
        if isinstance(value, float) and value in self._rounded:
            if len(self._rounded[value]) > 1:
                raise RequestError(f"the float {value} fits several categories of {self.name}")
            return self._rounded[value][0]
        return self._codes.get(value)

    def categorical(self, cells: list[Any]) -> Any:
        """Returns a column of the type `category`, with unseen values after the known ones."""
        import pandas

        codes = {category: code for code, category in enumerate(self.categories)}
        found = [-1 if is_null(cell) else codes.setdefault(cell, len(codes)) for cell in cells]
        return pandas.Categorical.from_codes(found, list(codes))

    def is_word(self, value: Any) -> bool:
        return isinstance(value, str) and (self.is_text or not _is_number(value))

    def is_code(self, value: Any) -> bool:
        """Whether a value can be a code. That of a missing value is -1."""
        if value is None or self.is_word(value):
            return False
        number = float(value)
        return number.is_integer() and -1 <= number < len(self.categories)

    def shows_category(self, value: Any) -> bool:
        """Whether a value can only be meant as a category."""
        if value is None or self.is_code(value):
            return False
        if self.is_word(value):
            return True
        return self._find(value) is not None or self._spells_another(float(value))

    def shows_code(self, value: Any) -> bool:
        """Whether a value can only be meant as a code."""
        if not (self.is_text and self.is_code(value)):
            return False
        return float(value) not in self._codes and not self._spells_another(float(value))

    def is_ambiguous(self, value: Any) -> bool:
        """Whether a value means one thing as a code, and another as a known or unseen category."""
        if self.is_text or not self.is_code(value):
            return False
        return self._codes.get(float(value), -1) != float(value)

    def _spells_another(self, number: float) -> bool:
        """Whether a number, written as text, is a category that has another code."""
        return number.is_integer() and self._codes.get(str(int(number)), number) != number


@dataclass
class Categories:
    """What a model's file says about its categories."""

    columns: dict[int, Column] = field(default_factory=dict)
    """By the index of the feature."""
    gap: str = ""
    """What the file leaves open, if anything."""
    refuses_names: bool = False
    """Whether the gap hides integer categories, which a number in a named column may be."""
    is_given: bool = False
    """Whether the variable lists categories, and so says that requests hold them."""
    refuses_unseen: bool = False
    """XGBoost refuses a category that it was not trained with. LightGBM takes it as missing."""

    def warnings(self) -> list[str]:
        """Says if a row without names gives one result as codes, and another as categories."""
        # Text in a row shows that it holds categories.
        if self.is_given or any(column.is_text for column in self.columns.values()):
            return []
        columns = self.columns.values()
        names = [
            column.name for column in columns if any(map(column.is_ambiguous, column.categories))
        ]
        if not names:
            return []
        return [
            f"in rows without column names, the values of {', '.join(names)} are read as codes "
            f"(0 is the first category), not as categories; name the columns, or {_ADVICE}"
        ]

    def read(self, layout: Layout, values: Values) -> Array:
        """Returns the rows of a request as the numbers that a booster takes."""
        if not (self.columns or self.gap):
            return layout.read_numbers(values)
        columns, is_named = layout.read(values)
        encoded = self._encode(as_objects(columns), is_named)
        try:
            return encoded.astype(np.float64)
        except (TypeError, ValueError, OverflowError):
            return as_numbers(dict(zip(columns, encoded.T.tolist())))

    def _encode(self, table: Array, is_named: bool) -> Array:
        """Replaces categories by their codes, except in rows that hold codes already."""
        if is_named and self.refuses_names:
            raise RequestError(f"{self.gap}; {_ADVICE}")

        encoded = table.copy()
        rows = encoded if self.columns else ()
        shows_categories = [self._shows_categories(row) for row in rows]
        is_mixed = any(shows_categories)
        # Text would show categories, and a number codes. A null in its place shows neither.
        has_text = any(column.is_text for column in self.columns.values())
        is_open = has_text and all(map(self._lacks_text, rows))
        for row, has_categories in zip(rows, shows_categories):
            if self.is_given or has_categories or (is_named and not self._shows_codes(row)):
                self._translate(row)
            elif is_mixed or is_open:
                # Following the other rows would make this row's result depend on them.
                for index, column in self.columns.items():
                    if column.is_ambiguous(row[index]):
                        raise _ambiguous(column, row[index])

        if self.gap and any(isinstance(cell, str) for cell in encoded.flat):
            raise RequestError(f"{self.gap}; {_ADVICE}")
        return encoded

    def _shows_categories(self, row: Array) -> bool:
        return any(column.shows_category(row[index]) for index, column in self.columns.items())

    def _lacks_text(self, row: Array) -> bool:
        return all(is_null(row[index]) for index, column in self.columns.items() if column.is_text)

    def _shows_codes(self, row: Array) -> bool:
        return any(column.shows_code(row[index]) for index, column in self.columns.items())

    def _translate(self, row: Array) -> None:
        has_words = any(column.is_word(row[index]) for index, column in self.columns.items())
        for index, column in self.columns.items():
            value = row[index]
            code = column.code(value)
            if code is None and column.is_ambiguous(value) and not (self.is_given or has_words):
                raise _ambiguous(column, value)
            if code is None and self.refuses_unseen:
                raise RequestError(f"{value!r} is not a category of {column.name}")
            row[index] = np.nan if code is None else code

    def override(self, names: Sequence[str]) -> Categories:
        """Returns the categories that the variable gives instead, if it is set."""
        text = os.environ.get(VARIABLE)
        if not text:
            if self.gap:
                print(f"Numbers are taken as codes: {self.gap}; {_ADVICE}.", file=sys.stderr)
            return self
        if text == _CODES:
            return Categories()

        try:
            given = json.loads(text)
        except ValueError:
            given = None
        if not (isinstance(given, dict) and given and all(map(_is_list, given.values()))):
            raise ValueError(f"{VARIABLE} is not valid; {_ADVICE}")

        columns = dict(self.columns)
        for name, categories in given.items():
            # LightGBM writes the spaces in names as underscores.
            feature = name if name in names else name.replace(" ", "_")
            if feature not in names:
                raise ValueError(f"{VARIABLE} names {name}, but the model has {', '.join(names)}")
            columns[names.index(feature)] = Column(feature, categories)
        return Categories(columns, is_given=True, refuses_unseen=self.refuses_unseen)


def _ambiguous(column: Column, value: Any) -> RequestError:
    return RequestError(
        f"{float(value):g} may be a category of {column.name} or the code of one; set "
        f"{VARIABLE}={_CODES} if requests hold codes, or else set {VARIABLE} to the categories in "
        f'training order, as in {{"{column.name}": [...]}}'
    )


def _is_list(value: Any) -> bool:
    return isinstance(value, list) and len(value) > 0


def _plain(category: Any) -> Any:
    return category.item() if isinstance(category, np.generic) else category


def _key(category: Any) -> Any:
    return category if isinstance(category, (int, float)) else str(category)


def _is_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True


def of_lightgbm(booster: Any) -> Categories:
    """LightGBM stores a list of categories for each `category` column, but not the column."""
    lists, names = booster.pandas_categorical or [], booster.feature_name()
    # Categories that equal their codes need no translation.
    if all(list(categories) == list(range(len(categories))) for categories in lists):
        return Categories().override(names)

    indices = _lightgbm_columns(booster, [len(categories) for categories in lists])
    if indices is None:
        gap = (
            "the model does not say which columns its categories belong to, because its "
            "categorical_feature differs from its category columns"
        )
        is_text = all(isinstance(item, str) for categories in lists for item in categories)
        return Categories(gap=gap, refuses_names=not is_text).override(names)

    columns = {index: Column(names[index], found) for index, found in zip(indices, lists)}
    return Categories(columns).override(names)


def _lightgbm_columns(booster: Any, counts: list[int]) -> list[int] | None:
    """Returns the features that have these numbers of categories, unless that is ambiguous."""
    lines = booster.model_to_string(num_iteration=1).splitlines()

    def setting(prefix: str) -> str:
        found: str = next((line for line in lines if line.startswith(prefix)), prefix)
        return found[len(prefix) :]

    # What training saw of each feature: `[MIN:MAX]`, `CODE:CODE:...` or `none`.
    seen = [
        [] if info == "none" else [float(number) for number in info.strip("[]").split(":")]
        for info in setting("feature_infos=").split()
    ]

    def fits(index: int, count: int) -> bool:
        return all(number.is_integer() and -1 <= number < count for number in seen[index])

    listed = setting("[categorical_feature: ").rstrip("]").split(",")
    declared = sorted(int(index) for index in listed if index.isdigit())
    if len(declared) == len(counts) and all(map(fits, declared, counts)):
        return declared

    # Ordered categories are not declared. The lists are in the order of their columns, so there is
    # only one assignment if the first and the last possible ones are equal.
    def assign(indices: range, wanted: list[int]) -> list[int]:
        remaining = iter(indices)
        return [next((index for index in remaining if fits(index, count)), -1) for count in wanted]

    first = assign(range(len(seen)), counts)
    last = assign(range(len(seen))[::-1], counts[::-1])[::-1]
    return first if first == last and -1 not in first else None


def of_xgboost(booster: Any) -> Categories:
    """XGBoost stores the categories of a DataFrame since version 3.1."""
    types = booster.feature_types or []
    names = booster.feature_names or [f"f{index}" for index in range(booster.num_features())]
    found = Categories(refuses_unseen=True)
    # A model of a DataFrame has names, and no feature of the type `q`. Others were given codes.
    if "c" not in types or "q" in types or not booster.feature_names:
        return found.override(names)

    stored = _xgboost_encodings(booster)
    missing = []
    for index in (index for index, kind in enumerate(types) if kind == "c"):
        categories = _xgboost_categories(stored[index]) if stored else None
        if categories is None:
            missing.append(names[index])
        else:
            found.columns[index] = Column(names[index], categories)

    if missing:
        cause = "text that is not ASCII" if stored else "them before version 3.1"
        found.gap = (
            f"the model does not hold the categories of {', '.join(missing)}, because XGBoost "
            f"does not store {cause}"
        )
    given = found.override(names)
    absent = set(missing) - {column.name for column in given.columns.values()}
    if absent and os.environ.get(VARIABLE, "") not in ("", _CODES):
        raise ValueError(f"{VARIABLE} must also list the categories of {', '.join(sorted(absent))}")
    return given


def _xgboost_encodings(booster: Any) -> list[dict[str, Any]]:
    """Returns an entry for each feature, or none. The library's own export needs pyarrow."""
    if not hasattr(booster, "get_categories"):
        return []
    trees = json.loads(booster.save_raw("json"))["learner"]["gradient_booster"]
    encodings: list[dict[str, Any]] = (
        trees.get("gbtree", trees)["model"].get("cats", {}).get("enc", [])
    )
    return encodings


def _xgboost_categories(encoding: dict[str, Any]) -> list[Any] | None:
    values: list[int] = encoding["values"]
    if "offsets" not in encoding:
        return values
    # XGBoost takes the number of characters for that of bytes, and so cuts other text short.
    if not all(0 <= byte < 128 for byte in values):
        return None
    text, offsets = bytes(values).decode(), encoding["offsets"]
    return [text[start:end] for start, end in zip(offsets, offsets[1:])]
