"""What a fitted estimator of scikit-learn's interface has recorded about its input."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from numbers import Number
from typing import Any, NamedTuple

import numpy as np

from .categories import Categories, Column, of_lightgbm, of_xgboost
from .model import Array
from .table import is_null

_LIBRARIES = ("sklearn", "xgboost", "lightgbm")
"""Their estimators give the same result for an integer as for the float that equals it."""
_WRAPPED = ("regressor_", "estimator_", "estimators_", "calibrated_classifiers_", "_preprocessor")


class Encoding(NamedTuple):
    """The categories of an encoder that gets a column as the request has it."""

    categories: Array
    refuses_unseen: bool
    is_text: set[bool]
    """For its categories, whether they are text in a request. An encoder may have both kinds."""


class _Part(NamedTuple):
    estimator: Any
    columns: Sequence[str]
    is_direct: bool
    """Whether no earlier step has changed the values, except to fill in missing ones."""


class Schema:
    """Columns without names are called by their positions."""

    def __init__(self, model: Any) -> None:
        self.names = _feature_names(model)
        self.width = int(getattr(model, "n_features_in_", 0) or len(self.names)) or None
        self.columns = self.names or [str(index) for index in range(self.width or 0)]
        self.first_step = _first_step(model)
        self.booster = _booster_categories(_unwrap(model))
        """The categories of a model that hands its input to a booster unchanged."""

        parts = list(_parts(_Part(model, self.columns, True)))
        self.estimators = [part.estimator for part in parts]
        self.has_own_code = any(map(_is_own_code, self.estimators))
        self.later_names = next(filter(None, map(_feature_names, self.estimators)), [])
        """The names that a later step has recorded, if the first one has none."""
        self.unused = _unused_columns(self.first_step, self.names)

        self.none_columns: set[str] = set()
        """Those that were fitted with None, which scikit-learn tells from NaN."""
        self.encodings: dict[str, Encoding] = {}
        self.examples: dict[str, Any] = {}
        self.category_columns: dict[str, Column] = {}
        """Those that a booster behind other steps needs with pandas' type `category`."""
        for part in parts:
            self._add(part)

        self.takes_numbers = (
            self.width is not None
            and not self.has_own_code
            and all(map(_takes_numbers, self.estimators))
        )
        """Whether an array of floats gives the same results as a DataFrame."""

    def _add(self, part: _Part) -> None:
        estimator = part.estimator
        if getattr(estimator, "missing_values", np.nan) is None:
            self.none_columns.update(part.columns)

        if _library(estimator) == "sklearn":
            refuses_unseen = getattr(estimator, "handle_unknown", "") == "error"
            for name, categories in zip(part.columns, getattr(estimator, "categories_", ())):
                self.examples[name] = categories[0]
                if any(category is None for category in categories):
                    self.none_columns.add(name)
                if part.is_direct:
                    is_text = _is_text(categories)
                    self.encodings[name] = Encoding(categories, refuses_unseen, is_text)

        found = self.booster or _booster_categories(estimator) or Categories()
        for column in found.columns.values():
            # A ColumnTransformer puts the name of its step before that of a column.
            spellings = (column.name, column.name.partition("__")[2])
            for name in self.names or self.later_names:
                if name in spellings or name.replace(" ", "_") in spellings:
                    self.category_columns[name] = column
                    self.examples[name] = next(iter(column.categories), None)


def is_instance(value: Any, module: str, name: str) -> bool:
    """Does not import the module: a pickle has imported those that it uses."""
    return isinstance(value, getattr(sys.modules.get(module), name, ()))


def given_names(names: Sequence[Any]) -> list[str]:
    """Returns no names instead of those that LightGBM and CatBoost make up for an array."""
    found = [str(name) for name in names]
    is_made_up = all(name in (f"Column_{index}", str(index)) for index, name in enumerate(found))
    return [] if is_made_up else found


def _feature_names(estimator: Any) -> list[str]:
    estimator = _first_step(estimator)
    if is_instance(estimator, "xgboost", "XGBModel"):
        return [str(name) for name in estimator.get_booster().feature_names or ()]
    if is_instance(estimator, "lightgbm", "LGBMModel"):
        return given_names(estimator.booster_.feature_name())
    if is_instance(estimator, "catboost", "CatBoost"):
        return given_names(estimator.feature_names_)
    # Before version 1.3, only the members of a FeatureUnion have them.
    members = [member for _, member in getattr(estimator, "transformer_list", ())]
    own = [str(name) for name in getattr(estimator, "feature_names_in_", ())]
    return own or next(filter(None, map(_feature_names, members)), [])


def _is_text(categories: Array) -> set[bool]:
    found = {not isinstance(item, (Number, np.bool_)) for item in categories if not is_null(item)}
    return found or {True, False}


def _library(value: Any) -> str:
    return type(value).__module__.partition(".")[0]


def _steps(estimator: Any) -> list[Any]:
    if not hasattr(estimator, "named_steps"):
        return []
    steps = [step for _, step in estimator.steps]
    return [step for step in steps if step is not None and not isinstance(step, str)]


def _first_step(model: Any) -> Any:
    if hasattr(model, "best_estimator_"):
        return _first_step(model.best_estimator_)
    return _first_step(steps[0]) if (steps := _steps(model)) else model


def _unwrap(model: Any) -> Any:
    if hasattr(model, "best_estimator_"):
        return _unwrap(model.best_estimator_)
    return _unwrap(steps[0]) if len(steps := _steps(model)) == 1 else model


def _booster_categories(estimator: Any) -> Categories | None:
    if is_instance(estimator, "lightgbm", "LGBMModel"):
        return of_lightgbm(estimator.booster_)
    if is_instance(estimator, "xgboost", "XGBModel"):
        return of_xgboost(estimator.get_booster())
    return None


def _is_own_code(estimator: Any) -> bool:
    if _library(estimator) not in _LIBRARIES:
        return True
    if type(estimator).__name__ != "FunctionTransformer":
        return False
    function = getattr(estimator.func, "func", estimator.func)
    module = getattr(function, "__module__", None) or ""
    if isinstance(function, np.ufunc):
        # Unlike `log`, `square` and `reciprocal` have an arithmetic of their own for integers.
        return any(not set(types).isdisjoint("lq") for types in function.types)
    return not (function is None or module.startswith("sklearn."))


def _takes_numbers(estimator: Any) -> bool:
    if _library(estimator) != "sklearn":
        return not _feature_names(estimator)
    return not (hasattr(estimator, "transformers_") or hasattr(estimator, "categories_"))


def _selected(columns: Sequence[str], selection: Any) -> list[str]:
    if isinstance(selection, slice) and str in (type(selection.start), type(selection.stop)):
        return list(columns)
    if not isinstance(selection, slice):
        selection = np.atleast_1d(selection)
        if not selection.size or isinstance(selection[0], str):
            return [str(name) for name in selection]
    with suppress(IndexError):
        return [str(name) for name in np.array(columns)[selection]]
    return []


def _unused_columns(first_step: Any, names: Sequence[str]) -> set[str]:
    """Returns the columns that a ColumnTransformer drops."""
    if type(first_step).__name__ != "ColumnTransformer":
        return set()
    unused = set(names)
    for _, transformer, selection in first_step.transformers_:
        if transformer != "drop":
            unused.difference_update(_selected(names, selection))
    return unused


def _parts(part: _Part) -> Iterator[_Part]:
    """Yields an estimator and those that it consists of, each with the columns that it gets."""
    yield part
    estimator, columns, is_direct = part
    for step in _steps(estimator):
        yield from _parts(_Part(step, _feature_names(step) or columns, is_direct))
        is_imputer = type(step).__name__ == "SimpleImputer"
        is_direct = is_direct and _keeps_values(step)
        if hasattr(step, "transformers_"):
            columns = ()
        elif is_imputer:
            # It drops the columns that had no value in training.
            fills = getattr(step, "statistics_", ())
            columns = [name for name, fill in zip(columns, fills) if fill == fill]

    for _, child, selection in getattr(estimator, "transformers_", ()):
        selected = _selected(part.columns, selection)
        # With no columns, it has not been fitted.
        if not isinstance(child, str) and (selected or not part.columns):
            yield from _parts(_Part(child, _feature_names(child) or selected, part.is_direct))

    if hasattr(estimator, "best_estimator_"):
        yield from _parts(_Part(estimator.best_estimator_, part.columns, part.is_direct))
    for child in _children(estimator):
        yield from _parts(_Part(child, _feature_names(child), part.is_direct))


def _keeps_values(step: Any) -> bool:
    """Whether a step only selects columns or fills in missing values."""
    kind = type(step).__name__
    if kind == "ColumnTransformer" and not step.transformer_weights:
        return all(_keeps_values(part) for _, part, _ in getattr(step, "transformers_", ()))
    is_passthrough = isinstance(step, str) or (kind == "FunctionTransformer" and step.func is None)
    return is_passthrough or kind == "SimpleImputer"


def _children(estimator: Any) -> Iterator[Any]:
    """Yields the fitted estimators inside an ensemble or a similar wrapper."""
    state = getattr(estimator, "__dict__", {}) if _library(estimator) == "sklearn" else {}
    children = [child for _, child in state.get("transformer_list", ())]
    for key in _WRAPPED:
        # An ensemble's `estimator_` is the template of its members.
        if key in state and not (key == "estimator_" and "estimators_" in state):
            children += state[key] if isinstance(state[key], list) else [state[key]]
    if type(estimator).__name__ in ("_CalibratedClassifier", "FrozenEstimator"):
        children.append(state.get("estimator"))
    for child in children:
        if child is not None and not isinstance(child, (str, np.ndarray)):
            yield child
