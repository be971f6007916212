"""Models of scikit-learn, XGBoost and LightGBM, which take a table."""

from __future__ import annotations

import argparse
import os
import sys
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Any

import numpy as np

from .categories import Categories, of_lightgbm, of_xgboost
from .model import (
    Array,
    Model,
    Options,
    RequestError,
    Spec,
    Tensors,
    Values,
    as_text,
    match_names,
    to_array,
)

_FLOAT, _OBJECT = np.dtype(np.float64), np.dtype(object)
_OUTPUT = "output-0"
_METHODS = ("predict", "predict_proba", "predict_log_proba", "decision_function", "transform")


def load(options: argparse.Namespace) -> Model:
    if options.format == "sklearn":
        return _load_pickle(options.model_dir)
    return (_load_xgboost if options.format == "xgboost" else _load_lightgbm)(options.model_dir)


def _has_text(value: Any) -> bool:
    if isinstance(value, np.ndarray):
        return bool(value.dtype.kind == "O")
    if not isinstance(value, list):
        return False
    kinds = set(map(type, value))
    if kinds == {list}:
        kinds = set(map(type, chain.from_iterable(value)))
    return not kinds.isdisjoint((str, bytes))


def _column(name: str, value: Any) -> Array:
    """KServe's clients also write a column as a list of lists, or as an object by row number."""
    if isinstance(value, list) and value and isinstance(value[0], dict):
        value = [item for part in value for item in part.values()]
    return _cells(name, list(value.values()) if isinstance(value, dict) else value).ravel()


def _cells(name: str, value: Any) -> Array:
    if not _has_text(value):
        return to_array(name, value, _FLOAT)
    cells = np.array(value, dtype=object)
    if any(isinstance(cell, (list, dict)) for cell in cells.flat):
        raise RequestError("all rows must have the same number of values")
    return as_text(cells)


def _is_matrix(values: Values, names: Sequence[str]) -> bool:
    return len(values) == 1 and (next(iter(values)) not in names or len(names) > 1)


def read_table(values: Values, names: Sequence[str], width: int | None) -> Array:
    """Returns the rows of a request, which gives them as one matrix or as named columns."""
    if _is_matrix(values, names):
        table = _cells(*next(iter(values.items())))
    else:
        # LightGBM writes the spaces in names as underscores.
        values = {key if key in names else key.replace(" ", "_"): values[key] for key in values}
        given = dict(zip(names, match_names(values, names))) if names else values
        columns = [_column(name, value) for name, value in given.items()]
        if len({len(column) for column in columns}) > 1:
            raise RequestError("all columns must have the same number of values")
        table = np.stack(columns, axis=1)
    if width is not None and (table.ndim != 2 or table.shape[1] != width):
        raise RequestError(
            f"the input has the shape {list(table.shape)}, but the model needs a list of rows "
            f"with {width} features each"
        )
    return table


def _read_codes(values: Values, names: Sequence[str], width: int, categories: Categories) -> Array:
    """Returns the rows of a request as the numbers that a booster takes."""
    table = read_table(values, names, width)
    return to_array("", categories.encode(table, not _is_matrix(values, names)), _FLOAT)


def _named_example(names: Sequence[str], categories: Categories) -> list[dict[str, Any]]:
    row: dict[str, Any] = dict.fromkeys(names, 0)
    for column in categories.columns.values():
        row[column.name] = next(iter(column.categories), None)
    return [row]


class _Estimator(Model):
    platform = "sklearn"

    def __init__(self, model: Any) -> None:
        self._model = model
        self._categories = _booster_categories(model)
        if self._categories:
            warnings.filterwarnings("ignore", "X does not have valid feature names")
        wants_probabilities = os.environ.get("PREDICT_PROBA", "").lower() in ("1", "true")
        preferred = ["predict_proba"] * wants_probabilities + ["predict", "transform"]
        method = next((name for name in preferred if hasattr(self._model, name)), None)
        if method is None:
            raise TypeError(f"it holds a {type(self._model).__name__}, which has no predict()")
        self._method = method
        self._names = [str(name) for name in getattr(self._model, "feature_names_in_", ())]
        self._width: int | None = getattr(self._model, "n_features_in_", None)
        self._none_columns = _none_columns(model, self._names, self._width)
        # A pipeline that starts with a vectorizer has no width.
        if self._width is None:
            self.inputs = [Spec("input-0", _OBJECT, (-1,))]
        else:
            self.inputs = [Spec("input-0", _FLOAT, (-1, int(self._width)))]
        labels = getattr(self._model, "classes_", None) if method == "predict" else None
        dtype = labels.dtype if isinstance(labels, np.ndarray) else _FLOAT
        self.outputs = [Spec(_OUTPUT, dtype, (-1,) if method == "predict" else (-1, -1))]

    def predict(self, values: Values, options: Options) -> Tensors:
        if self._categories and self._width:
            table = _read_codes(values, self._names, self._width, self._categories)
            # An array, because the libraries refuse a DataFrame that lacks its `category` columns.
            return self._call(table, options)

        table = read_table(values, self._names, self._width)
        if table.ndim != 2:
            return self._call(table, options)

        try:
            return self._call(self._typed(table, self._none_columns), options)
        except (TypeError, ValueError, AttributeError):
            # A column of nulls does not show its type, and the model has refused it as numbers.
            blank = np.flatnonzero(_is_missing(table).all(axis=0))
            if not blank.size:
                raise
        return self._call(self._typed(table, [*self._none_columns, *blank]), options)

    def _typed(self, table: Array, object_columns: Sequence[int]) -> Any:
        """Returns the model's input, with each null in the form that it was fitted with."""
        if table.dtype == _OBJECT or object_columns:
            missing = _is_missing(table)
            table = np.where(missing, np.nan, table.astype(object))
            for index in self._none_columns:
                table[missing[:, index], index] = None
        if not self._names:
            return table

        import pandas

        frame = pandas.DataFrame(table, columns=self._names).infer_objects()
        for index in object_columns:
            frame[self._names[index]] = pandas.Series(table[:, index], dtype=object)
        return frame

    def _call(self, table: Any, options: Options) -> Tensors:
        # As with MLServer, a request may name methods of the estimator as outputs.
        wanted = [name for name in options.outputs if name in _METHODS]
        methods = {name: name for name in wanted if hasattr(self._model, name)}
        if not methods or _OUTPUT in options.outputs:
            methods[_OUTPUT] = self._method
        results = {name: getattr(self._model, method)(table) for name, method in methods.items()}
        return {
            name: result.toarray() if hasattr(result, "toarray") else np.asarray(result)
            for name, result in results.items()
        }

    def example(self) -> Any:
        if not self._names:
            return super().example()
        [row] = _named_example(self._names, self._categories or Categories())
        for part, names in _parts(self._model, self._names):
            for name, values in zip(names, getattr(part, "categories_", ())):
                if name in row:
                    row[name] = values[0]
        return [row]


def _is_missing(table: Array) -> Array:
    missing: Array = table != table
    if table.dtype == _OBJECT:
        missing |= np.equal(table, np.array(None))
    return missing


def _parts(estimator: Any, columns: Sequence[Any]) -> Iterator[tuple[Any, Sequence[Any]]]:
    """Yields an estimator and those that it consists of, each with the columns that it gets."""
    yield estimator, columns
    for _, step in getattr(estimator, "steps", ()):
        yield from _parts(step, columns)
    for _, part, selection in getattr(estimator, "transformers_", ()):
        selected = getattr(part, "feature_names_in_", None)
        if selected is None and not hasattr(estimator, "feature_names_in_"):
            with suppress(IndexError):
                selected = np.atleast_1d(np.array(columns)[selection])
        yield from _parts(part, () if selected is None else list(selected))
    if hasattr(estimator, "best_estimator_"):
        yield from _parts(estimator.best_estimator_, columns)


def _none_columns(model: Any, names: Sequence[str], width: int | None) -> list[int]:
    """Returns the columns that were fitted with None, which scikit-learn tells from NaN."""
    inputs: Sequence[Any] = names or range(width or 0)
    found: set[Any] = set()
    for part, columns in _parts(model, inputs):
        if getattr(part, "missing_values", np.nan) is None:
            found.update(columns)
        for column, values in zip(columns, getattr(part, "categories_", ())):
            if any(value is None for value in values):
                found.add(column)
    return [index for index, column in enumerate(inputs) if column in found]


def _is_instance(value: Any, module: str, name: str) -> bool:
    """Does not import the module: a pickle has imported those that it uses."""
    return isinstance(value, getattr(sys.modules.get(module), name, ()))


def _booster_categories(model: Any) -> Categories | None:
    """Returns the categories of an estimator that hands its input to a booster unchanged."""
    if hasattr(model, "best_estimator_"):
        return _booster_categories(model.best_estimator_)
    if len(getattr(model, "steps", ())) == 1:
        return _booster_categories(model.steps[0][1])
    if _is_instance(model, "lightgbm", "LGBMModel"):
        return of_lightgbm(model.booster_)
    if _is_instance(model, "xgboost", "XGBModel"):
        return of_xgboost(model.get_booster())
    return None


class _Booster(Model):
    def __init__(
        self,
        platform: str,
        names: Sequence[str],
        width: int,
        categories: Categories,
        predict: Callable[[Array], Any],
    ) -> None:
        self.platform = platform
        self.inputs = [Spec("input-0", _FLOAT, (-1, width))]
        self.outputs = [Spec(_OUTPUT, np.dtype("f4" if platform == "xgboost" else "f8"), None)]
        self._names, self._width, self._predict = names, width, predict
        self._categories = categories

    def predict(self, values: Values, options: Options) -> Tensors:
        table = _read_codes(values, self._names, self._width, self._categories)
        result = np.asarray(self._predict(table))
        return {"predict" if "predict" in options.outputs else _OUTPUT: result}

    def example(self) -> Any:
        if self._names and self._categories.columns:
            return _named_example(self._names, self._categories)
        return super().example()


def _load_pickle(path: Path) -> Model:
    import joblib

    model = joblib.load(path)
    if _is_instance(model, "xgboost", "Booster"):
        return _xgboost_model(model)
    if _is_instance(model, "lightgbm", "Booster") and model.pandas_categorical:
        return _lightgbm_model(model)
    return _Estimator(model)


def _load_xgboost(path: Path) -> Model:
    import xgboost

    # From a file, the format would be guessed from the name.
    return _xgboost_model(xgboost.Booster(model_file=bytearray(path.read_bytes())))


def _xgboost_model(booster: Any) -> Model:
    import xgboost

    def predict(table: Array) -> Any:
        return booster.predict(xgboost.DMatrix(table), validate_features=False)

    names = booster.feature_names or ()
    return _Booster("xgboost", names, booster.num_features(), of_xgboost(booster), predict)


def _load_lightgbm(path: Path) -> Model:
    import lightgbm

    return _lightgbm_model(lightgbm.Booster(model_str=path.read_text(encoding="utf-8")))


def _lightgbm_model(booster: Any) -> Model:
    names, width = booster.feature_name(), booster.num_feature()
    return _Booster("lightgbm", names, width, of_lightgbm(booster), booster.predict)
