"""The pandas categories of LightGBM and XGBoost models.

These models are trained on each value's position among its column's categories, its code. The
libraries translate only a DataFrame's `category` columns, and take any other number as a code.
"""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from .model import Array, RequestError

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
            raise ValueError(f"the categories of {name} are not distinct as text or 64-bit floats")

    def code(self, value: Any, may_be_code: bool) -> float | None:
        """Returns NaN for a missing value, and None for one that is not a category."""
        if value is None or value != value:
            return np.nan
        if isinstance(value, str) and (self.is_text or not _is_number(value)):
            return self._codes.get(value)

        number = float(value)
        code = self._codes.get(number)
        is_code = number.is_integer() and 0 <= number < len(self.categories)
        if self.is_text and code is None:
            if not is_code or self._codes.get(str(int(number)), number) != number:
                raise RequestError(f"the categories of {self.name} are text, but got {value}")
            return number
        if not (is_code and may_be_code):
            return code
        if code not in (None, number):
            raise RequestError(
                f"{number:g} is a category of {self.name} and also the code of another; name the "
                f'columns in the request, or set the variable {VARIABLE} to "{_CODES}"'
            )
        return number


@dataclass
class Categories:
    """What a model's file says about its categories."""

    columns: dict[int, Column] = field(default_factory=dict)
    """By the index of the feature."""
    gap: str = ""
    """What the file leaves open, if anything."""
    is_gap_text: bool = False
    """Whether the gap concerns only text categories, for which a number can only be a code."""
    refuses_unseen: bool = False
    """XGBoost refuses a category that it was not trained with. LightGBM takes it as missing."""

    def encode(self, table: Array, is_named: bool) -> Array:
        """Replaces categories by their codes. Rows without names may hold codes already."""
        if self.gap and not self.is_gap_text:
            raise RequestError(f"{self.gap}; {_ADVICE}")

        encoded = table.copy()
        texts = [index for index, column in self.columns.items() if column.is_text]
        for row in encoded if self.columns else ():
            may_be_code = not is_named and not any(isinstance(row[at], str) for at in texts)
            for index, column in self.columns.items():
                code = column.code(row[index], may_be_code)
                if code is None and self.refuses_unseen:
                    raise RequestError(f"{row[index]!r} is not a category of {column.name}")
                row[index] = np.nan if code is None else code

        if self.gap and any(isinstance(cell, str) for cell in encoded.flat):
            raise RequestError(f"{self.gap}; {_ADVICE}")
        return encoded

    def override(self, names: Sequence[str]) -> Categories:
        """Returns the categories that the variable gives instead, if it is set."""
        text = os.environ.get(VARIABLE)
        if not text:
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
        return Categories(columns, refuses_unseen=self.refuses_unseen)


def _is_list(value: Any) -> bool:
    return isinstance(value, list) and len(value) > 0


def _plain(category: Any) -> Any:
    return category.item() if isinstance(category, np.generic) else category


def _key(category: Any) -> Any:
    """The numbers of a request arrive as floats."""
    return float(category) if isinstance(category, (int, float)) else str(category)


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
        return Categories(gap=gap, is_gap_text=is_text).override(names)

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
    found.is_gap_text = bool(stored)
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
