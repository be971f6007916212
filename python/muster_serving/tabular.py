"""Models of scikit-learn, XGBoost and LightGBM, which take a table."""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np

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
        return _Estimator(options.model_dir)
    return (_load_xgboost if options.format == "xgboost" else _load_lightgbm)(options.model_dir)


def _has_text(value: Any) -> bool:
    if isinstance(value, np.ndarray):
        return bool(value.dtype.kind == "O")
    first = value[0] if isinstance(value, list) and value else None
    return any(
        isinstance(item, (str, bytes)) for item in (first if type(first) is list else [first])
    )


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


def read_table(values: Values, names: Sequence[str], width: int | None) -> Array:
    """Returns the rows of a request, which gives them as one matrix or as named columns."""
    name, value = next(iter(values.items()))
    if len(values) == 1 and (name not in names or len(names) > 1):
        table = _cells(name, value)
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


class _Estimator(Model):
    platform = "sklearn"

    def __init__(self, path: Path) -> None:
        import joblib

        self._model = joblib.load(path)
        wants_probabilities = os.environ.get("PREDICT_PROBA", "").lower() in ("1", "true")
        preferred = ["predict_proba"] * wants_probabilities + ["predict", "transform"]
        method = next((name for name in preferred if hasattr(self._model, name)), None)
        if method is None:
            raise TypeError(f"it holds a {type(self._model).__name__}, which has no predict()")
        self._method = method
        self._names = [str(name) for name in getattr(self._model, "feature_names_in_", ())]
        self._width: int | None = getattr(self._model, "n_features_in_", None)
        # A pipeline that starts with a vectorizer has no width.
        if self._width is None:
            self.inputs = [Spec("input-0", _OBJECT, (-1,))]
        else:
            self.inputs = [Spec("input-0", _FLOAT, (-1, int(self._width)))]
        labels = getattr(self._model, "classes_", None) if method == "predict" else None
        dtype = labels.dtype if isinstance(labels, np.ndarray) else _FLOAT
        self.outputs = [Spec(_OUTPUT, dtype, (-1,) if method == "predict" else (-1, -1))]

    def predict(self, values: Values, options: Options) -> Tensors:
        table = read_table(values, self._names, self._width)
        if self._names:
            import pandas

            table = pandas.DataFrame(table, columns=self._names).infer_objects()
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
        row: dict[str, Any] = dict.fromkeys(self._names, 0)
        row.update(pair for pair in _categories(self._model, self._names) if pair[0] in row)
        return [row]


def _categories(estimator: Any, names: Any) -> Iterator[tuple[Any, Any]]:
    """Yields a known value for each categorical column."""
    for name, values in zip(names, getattr(estimator, "categories_", ())):
        yield name, values[0]
    for _, step in getattr(estimator, "steps", ()):
        yield from _categories(step, names)
    for _, part, _ in getattr(estimator, "transformers_", ()):
        yield from _categories(part, getattr(part, "feature_names_in_", ()))


class _Booster(Model):
    def __init__(
        self, platform: str, names: Sequence[str], width: int, predict: Callable[[Array], Any]
    ) -> None:
        self.platform = platform
        self.inputs = [Spec("input-0", _FLOAT, (-1, width))]
        self.outputs = [Spec(_OUTPUT, np.dtype("f4" if platform == "xgboost" else "f8"), None)]
        self._names, self._width, self._predict = names, width, predict

    def predict(self, values: Values, options: Options) -> Tensors:
        table = to_array("", read_table(values, self._names, self._width), _FLOAT)
        result = np.asarray(self._predict(table))
        return {"predict" if "predict" in options.outputs else _OUTPUT: result}


def _load_xgboost(path: Path) -> Model:
    import xgboost

    # From a file, the format would be guessed from the name.
    booster = xgboost.Booster(model_file=bytearray(path.read_bytes()))

    def predict(table: Array) -> Any:
        return booster.predict(xgboost.DMatrix(table), validate_features=False)

    return _Booster("xgboost", booster.feature_names or (), booster.num_features(), predict)


def _load_lightgbm(path: Path) -> Model:
    import lightgbm

    booster = lightgbm.Booster(model_str=path.read_text(encoding="utf-8"))
    return _Booster("lightgbm", booster.feature_name(), booster.num_feature(), booster.predict)
