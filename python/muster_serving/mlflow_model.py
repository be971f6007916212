"""MLflow models, which `mlflow.pyfunc` calls with the input that their signature describes."""

from __future__ import annotations

import argparse
import base64
from collections.abc import Hashable
from contextlib import suppress
from typing import Any

import mlflow.pyfunc
import numpy as np
import pandas
from mlflow.exceptions import MlflowException
from mlflow.types import DataType

from . import column_types
from .estimator import is_on
from .model import (
    Array,
    Model,
    Objects,
    Options,
    RequestError,
    Spec,
    Tensors,
    Values,
    as_text,
    conform,
    object_array,
    summary,
    to_array,
)
from .table import MAX_EXACT_FLOAT, Columns, Layout, as_floats, is_null, read_array

_OUTPUT = "output-1"
"""The name that MLServer gives to an output that has none."""
_OBJECT = np.dtype(object)
_NUMBERS = (DataType.integer, DataType.long, DataType.float, DataType.double)
_TEXT = pandas.Series([""]).dtype
"""The type that this version of pandas infers for text."""


class _Pyfunc(Model):
    platform = "mlflow"
    takes_partial_rows = True

    def __init__(self, options: argparse.Namespace) -> None:
        self._model = mlflow.pyfunc.load_model(str(options.model_dir))
        metadata = self._model.metadata
        self._schema = metadata.get_input_schema()
        self._parameters = [spec.name for spec in metadata.get_params_schema() or ()]
        self.inputs = _specs(self._schema, "input", 0)
        self.outputs = _specs(metadata.get_output_schema(), "output", 1)
        flavor = metadata.flavors["python_function"]
        self.chosen = {"flavor": flavor["loader_module"]}
        if is_on("PREDICT_PROBA") and flavor.get("predict_fn") != "predict_proba":
            self.warnings = [
                "PREDICT_PROBA has no effect on an MLflow model; for probabilities, save it with "
                'pyfunc_predict_fn="predict_proba"'
            ]

        self._types: dict[str, Any] = {}
        optional = []
        if self._schema and not self._schema.is_tensor_spec():
            for spec, column in zip(self.inputs, self._schema.inputs):
                self._types[spec.name] = column.type
                optional += [] if column.required else [spec.name]
        binary = [name for name, kind in self._types.items() if kind is DataType.binary]
        follows_kserve = options.results == "kserve"
        names = list(self._types)
        self._layout = Layout(names, len(names) or None, optional, binary, follows_kserve)
        self._trained_names = [] if self._schema else _trained_names(self._model)

    def predict(self, values: Values, options: Options) -> Tensors:
        if not self._schema:
            return self._predict_without_signature(values, options)
        if self._schema.is_tensor_spec():
            return self._call(self._tensors(values), options)
        if not all(isinstance(kind, DataType) for kind in self._types.values()):
            return self._call(_as_given(values), options)

        columns, is_named = self._layout.read(values)
        # A matrix may have one type for all its columns, and is converted.
        if is_named:
            self._check_numbers(columns)
        rows = values.rows if isinstance(values, Objects) else ()
        if not (options.has_instances and self._layout.optional):
            return self._call(self._frame(columns), options)

        # Each instance gets the columns and types that it would have in a request of its own.
        count = len(next(iter(columns.values())))
        absent: list[frozenset[str]] = [frozenset()] * count
        if len(rows) == count:
            absent = [frozenset(columns.keys() - row.keys()) for row in rows]
        integers = [cells for name, cells in columns.items() if self._is_integer(name)]
        keys: list[Hashable] = [
            (absent[row], *(is_null(cells[row]) for cells in integers)) for row in range(count)
        ]

        def predict(group: list[int]) -> Tensors:
            unused = frozenset.intersection(*(absent[row] for row in group))
            given = {name: cells for name, cells in columns.items() if name not in unused}
            return self._call(self._frame(column_types.take(given, group)), options)

        return column_types.predict_in_groups(keys, predict)

    def example(self) -> Any:
        instances = super().example()
        if len(self._types) == 1:
            instances = [{name: instances[0] for name in self._types}]
        for name, kind in self._types.items():
            if kind is DataType.datetime:
                instances[0][name] = "2030-01-31T12:00:00"
        return instances

    def _is_integer(self, name: str) -> bool:
        return self._types[name] in (DataType.integer, DataType.long)

    def _check_numbers(self, columns: Columns) -> None:
        """NumPy would convert text and booleans, which MLflow refuses."""
        for name, cells in columns.items():
            if self._types[name] in _NUMBERS and not {str, bool}.isdisjoint(map(type, cells)):
                raise RequestError(f"column {name} must hold numbers, not text or booleans")

    def _tensors(self, values: Values) -> Any:
        if isinstance(values, Objects) and any(len(row) != len(values) for row in values.rows):
            raise RequestError("all instances must name the same inputs")
        arrays = conform(values, self.inputs)
        for (name, array), spec in zip(list(arrays.items()), self._schema.inputs):
            if array.dtype == _OBJECT and spec.type.kind != "S":
                arrays[name] = as_text(array).astype(spec.type)
        return arrays if self._schema.has_input_names() else next(iter(arrays.values()))

    def _frame(self, columns: Columns) -> Any:
        typed = {name: self._typed(name, cells) for name, cells in columns.items()}
        has_names = self._schema.has_input_names()
        return pandas.DataFrame(typed if has_names else dict(enumerate(typed.values())))

    def _typed(self, name: str, cells: list[Any]) -> Any:
        kind = self._types[name]
        if kind is DataType.datetime:
            dates = column_types.dates(name, cells)
            if dates.dt.tz is not None:
                raise RequestError(f"column {name} must hold dates without a time zone")
            return dates
        if kind is DataType.binary:
            return pandas.Series([_bytes(name, cell) for cell in cells], dtype=object)
        if kind is DataType.string:
            if not all(is_null(cell) or isinstance(cell, str) for cell in cells):
                raise RequestError(f"column {name} must hold text")
            return pandas.Series(column_types.objects(cells, None), dtype=_TEXT)
        if kind in (DataType.float, DataType.double):
            return as_floats(name, cells).astype(kind.to_numpy())
        return self._whole_numbers(name, cells, kind.to_numpy())

    def _whole_numbers(self, name: str, cells: list[Any], dtype: np.dtype[Any]) -> Array:
        """Returns integers or booleans, in the type that pandas uses if some are missing."""
        present = [cell for cell in cells if not is_null(cell)]
        if any(isinstance(cell, float) and abs(cell) >= MAX_EXACT_FLOAT for cell in present):
            raise RequestError(f"column {name} has a float that is too large to be exact")
        array = to_array(name, present or [0], dtype)
        if len(present) == len(cells):
            return array

        if dtype.kind == "b":
            return np.array([None if is_null(cell) else bool(cell) for cell in cells], dtype=object)
        if name not in self._layout.optional:
            raise RequestError(f"column {name} has a null, but the signature requires integers")
        if column_types.has_large_integers({name: array.tolist()}):
            raise RequestError(f"column {name} cannot hold both nulls and integers above 2^53")
        return as_floats(name, cells)

    def _predict_without_signature(self, values: Values, options: Options) -> Tensors:
        if options.is_split and _is_table(values.get("")):
            unnamed = Layout().read(values).columns.items()
            typed = [column_types.infer(name, cells, True) for name, cells in unnamed]
            return self._call(pandas.DataFrame(dict(enumerate(typed))), options)

        if isinstance(values, Objects):
            names = values.names()
        elif len(values) == 1 and not isinstance(next(iter(values.values())), list):
            return self._call(read_array(*next(iter(values.items()))), options)
        else:
            names = list(values)
        if self._layout.is_matrix(values):
            return self._call(read_array(*next(iter(values.items()))), options)
        columns = Layout(self._in_trained_order(names), keeps_lists=True).read(values).columns

        def predict(part: Columns) -> Tensors:
            typed = {}
            for name, cells in part.items():
                typed[name] = column_types.infer(name, cells, keeps_integers=True)
            return self._call(pandas.DataFrame(typed), options)

        if options.has_instances and (types := column_types.row_types(columns)):
            return column_types.predict_in_groups(
                types, lambda rows: predict(column_types.take(columns, rows))
            )
        return predict(columns)

    def _in_trained_order(self, names: list[str]) -> list[str]:
        # LightGBM writes the spaces in names as underscores.
        given = {**{name.replace(" ", "_"): name for name in names}, **dict(zip(names, names))}
        if self._trained_names and all(name in given for name in self._trained_names):
            return [given[name] for name in self._trained_names]
        return names

    def _call(self, features: Any, options: Options) -> Tensors:
        # Clients also put settings of the protocol among the parameters.
        given = options.parameters
        parameters = {name: given[name] for name in self._parameters if name in given}
        try:
            return _outputs(self._model.predict(features, params=parameters or None))
        except MlflowException as error:
            # The outer message starts with the whole input.
            cause = error.__context__ if isinstance(error.__context__, MlflowException) else error
            raise RequestError(f"the model cannot use this input: {summary(cause)}") from None


def _trained_names(model: Any) -> list[str]:
    """Returns the columns that a model of scikit-learn, XGBoost or LightGBM has recorded."""
    try:
        raw = model.get_raw_model()
    except (AttributeError, NotImplementedError):
        return []
    for attribute in "feature_names_in_", "feature_names", "feature_name":
        names = getattr(raw, attribute, None)
        if names is not None:
            return [str(name) for name in (names() if callable(names) else names)]
    return []


def _is_table(rows: Any) -> bool:
    """Whether the rows are lists of plain values."""
    first = rows[0] if isinstance(rows, list) else None
    return isinstance(first, list) and {list, dict}.isdisjoint(map(type, first))


def _specs(schema: Any, prefix: str, first_number: int) -> list[Spec]:
    specs = []
    for number, spec in enumerate(schema.inputs if schema else (), first_number):
        kind = spec.type.to_numpy() if isinstance(spec.type, DataType) else spec.type
        dtype = kind if isinstance(kind, np.dtype) and kind.kind in "biuf" else _OBJECT
        name = f"{prefix}-{number}" if spec.name is None else str(spec.name)
        specs.append(Spec(name, dtype, tuple(getattr(spec, "shape", (-1,)))))
    return specs


def _as_given(values: Values) -> Any:
    """MLflow itself converts the JSON for a signature with arrays or objects."""
    if isinstance(values, Objects):
        return list(values.rows) or dict(values)
    if "" in values:
        return values[""]
    columns = {}
    for name, value in values.items():
        if isinstance(value, np.ndarray):
            value = (as_text(value) if value.dtype == _OBJECT else value).tolist()
        columns[name] = value
    return pandas.DataFrame(columns)


def _bytes(name: str, cell: Any) -> bytes | None:
    if is_null(cell) or isinstance(cell, bytes):
        return cell if isinstance(cell, bytes) else None
    try:
        return base64.b64decode(cell.replace("\n", ""), validate=True)
    except (AttributeError, ValueError):
        raise RequestError(f"column {name} must hold bytes in base64") from None


def _outputs(result: Any) -> Tensors:
    if isinstance(result, pandas.DataFrame):
        return {str(name): _array(column) for name, column in result.items()}
    if isinstance(result, dict) and {type(item) for item in result.values()} == {np.ndarray}:
        return {str(name): _array(array) for name, array in result.items()}
    return {_OUTPUT: _array(result)}


def _array(result: Any) -> Array:
    if isinstance(result, pandas.Series):
        is_plain = isinstance(result.dtype, np.dtype) and result.dtype.kind in "biuf"
        if not is_plain:
            cells = result.astype(object).where(result.notna(), None)
            result = [_iso(cell) for cell in cells]

    array = _list_array(result) if isinstance(result, list) else np.asarray(result)
    # As with MLServer, a single column is a vector.
    return array[:, 0] if array.shape[1:] == (1,) else array


def _list_array(items: list[Any]) -> Array:
    """NumPy would turn numbers beside text into text, and refuse lists of different lengths."""
    with suppress(ValueError):
        numbers = np.asarray(items)
        if numbers.dtype.kind in "biuf":
            return numbers
    return object_array(items)


def _iso(cell: Any) -> Any:
    return cell.isoformat() if isinstance(cell, pandas.Timestamp) else cell


load = _Pyfunc
