"""Estimators with scikit-learn's interface, which get the input that they were fitted with."""

from __future__ import annotations

import os
import sys
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import numpy as np

from . import column_types
from .column_transformer import Shortcut
from .estimator_schema import Schema, is_instance
from .model import Array, Model, Objects, Options, RequestError, Spec, Tensors, Values, summary
from .table import Columns, Layout, as_floats, as_matrix, has_text, is_null, read_array, unordered
from .whole_numbers import WholeNumbers

OUTPUT = "output-0"
_FLOAT, _OBJECT = np.dtype(np.float64), np.dtype(object)
_METHODS = ("predict", "predict_proba", "predict_log_proba", "decision_function", "transform")
_INPUT_ERRORS = (TypeError, ValueError, AttributeError, LookupError)
_MAX_BLANK_DATES = 8
"""The number of columns with only nulls that are tried as dates."""
_Forms = Callable[[list[Exception]], Iterable[Any]]
"""Yields forms of one input. The list grows by the model's error for each."""


class Estimator(Model):
    platform = "sklearn"
    takes_partial_rows = True

    def __init__(self, model: Any, follows_kserve: bool) -> None:
        wants_probabilities = is_on("PREDICT_PROBA")
        preferred = ["predict_proba"] * wants_probabilities + ["predict", "transform"]
        method = next((name for name in preferred if hasattr(model, name)), None)
        if method is None:
            raise TypeError(f"it holds a {type(model).__name__}, which has no predict()")
        self._model, self._method = model, method
        self._schema = schema = Schema(model)
        self._layout = Layout(
            schema.names,
            schema.width,
            optional=schema.unused,
            follows_kserve=follows_kserve,
            keeps_lists=schema.has_own_code,
        )
        self.chosen = {"class": type(model).__name__, "method": method}
        self._whole_numbers = WholeNumbers(model)
        self._needs_float32 = any(map(_needs_float32, schema.estimators[-1:]))

        self.warnings = schema.booster.warnings() if schema.booster else []
        if wants_probabilities and method != "predict_proba":
            ignored = "PREDICT_PROBA has no effect, because the model has no predict_proba()"
            self.warnings = [*self.warnings, ignored]

        self._shortcut: Shortcut | None = None
        has_dates = any(found.categories.dtype.kind == "M" for found in schema.encodings.values())
        needs_pandas = schema.has_own_code or schema.category_columns or has_dates
        if schema.names and not needs_pandas and Shortcut.fits(model, schema.estimators):
            self._shortcut = Shortcut(model, schema.names)

        # The layout has matched the names.
        warnings.filterwarnings("ignore", "X does not have valid feature names")
        is_xgboost = is_instance(model, "xgboost", "XGBModel")
        self._arguments = {"validate_features": False} if is_xgboost else {}

        # A pipeline that starts with a vectorizer has no width.
        if schema.width is None:
            self.inputs = [Spec("input-0", _OBJECT, (-1,))]
        else:
            self.inputs = [Spec("input-0", _FLOAT, (-1, schema.width))]
        labels = getattr(model, "classes_", None) if method == "predict" else None
        dtype = np.dtype("f4") if is_xgboost else _FLOAT
        dtype = labels.dtype if isinstance(labels, np.ndarray) else dtype
        self.outputs = [Spec(OUTPUT, dtype, (-1,) if method == "predict" else (-1, -1))]

    def predict(self, values: Values, options: Options) -> Tensors:
        schema = self._schema
        if schema.booster:
            return self._call(schema.booster.read(self._layout, values), options)
        if schema.width is None:
            return self._predict_without_columns(self._layout.unnest(values), options)
        if schema.takes_numbers:
            # After an error, the request is read by columns, which gives the message.
            with suppress(RequestError, *_INPUT_ERRORS):
                return self._call(self._layout.read_numbers(values), options)

        columns, is_named = self._layout.read(values)
        if not schema.names:
            columns = dict(zip(schema.columns, columns.values()))
        # Lists with text reach the model with the types of their JSON.
        has_types = not is_named and has_text(columns)
        return self._predict_table(columns, bool(schema.names), options, has_types)

    def example(self) -> Any:
        schema = self._schema
        if is_instance(schema.first_step, "sklearn.feature_extraction", "DictVectorizer"):
            return [{schema.first_step.feature_names_[0]: 1}]
        if schema.width is None and not schema.later_names:
            return super().example()
        row = {name: schema.examples.get(name, 0) for name in schema.columns or schema.later_names}
        return [row] if schema.names or not schema.columns else [list(row.values())]

    def _call(self, features: Any, options: Options, steps: Any = None) -> Tensors:
        model = self._model if steps is None else steps
        if self._needs_float32:
            features = _as_float32(features)

        # As with MLServer, a request may name methods of the estimator as outputs.
        wanted = [name for name in options.outputs if name in _METHODS]
        methods = {name: name for name in wanted if hasattr(model, name)}
        if not methods or OUTPUT in options.outputs:
            methods[OUTPUT] = self._method

        results = {}
        for name, method in methods.items():
            # A step may change its input in place.
            given = features.copy() if len(methods) > 1 else features
            result = getattr(model, method)(given, **self._arguments)
            results[name] = result.toarray() if hasattr(result, "toarray") else np.asarray(result)
        return results

    def _call_first(
        self, forms: _Forms, columns: Columns, options: Options, model: Any = None
    ) -> Tensors:
        """Returns the result for the first form of the input that the model accepts."""
        errors: list[Exception] = []
        for features in forms(errors):
            try:
                return self._call(features, options, model)
            except OSError:
                raise
            except Exception as error:
                errors.append(error)
        raise self._explain(errors[0], columns)

    def _predict_table(
        self, columns: Columns, is_frame: bool, options: Options, has_types: bool = False
    ) -> Tensors:
        self._check_types(columns)
        calls_own_code = is_frame and self._schema.has_own_code
        keeps_integers = calls_own_code or column_types.has_large_integers(columns)

        if self._shortcut and not keeps_integers:
            # After an error, the whole pipeline decides, and gives the message.
            with suppress(*_INPUT_ERRORS):
                features = self._shortcut.transform(lambda name: self._typed(name, columns[name]))
                return self._call(features, options, self._shortcut.rest)

        def call(model: Any, part: Columns) -> Tensors:
            frames = partial(self._frames, part, keeps_integers)
            return self._call_first(frames, part, options, model)

        def predict(part: Columns) -> Tensors:
            if calls_own_code:
                # The inputs of V2 declare their types.
                return self._whole_numbers.predict(call, part, has_types or not options.is_v1)
            if is_frame:
                return call(self._model, part)
            return self._call_first(lambda _: self._arrays(part, keeps_integers), part, options)

        if keeps_integers and (types := column_types.row_types(columns)):
            return column_types.predict_in_groups(
                types, lambda rows: predict(column_types.take(columns, rows))
            )
        return predict(columns)

    def _check_types(self, columns: Columns) -> None:
        """An encoder would take the postcode 10115 as an unseen category beside "10115"."""
        for name, encoding in self._schema.encodings.items():
            for cell in columns.get(name, ()):
                is_text = isinstance(cell, str)
                if not is_null(cell) and is_text not in encoding.is_text:
                    kind = "numbers" if is_text else "text"
                    raise RequestError(f"the categories of {name} are {kind}, but got {cell!r}")

    def _typed(self, name: str, cells: list[Any], keeps_integers: bool = False) -> Any:
        if name in self._schema.none_columns:
            return column_types.objects(cells, None)
        encoding = self._schema.encodings.get(name)
        if encoding and encoding.categories.dtype.kind == "M":
            return column_types.dates(name, cells)
        if encoding and encoding.categories.dtype.kind in "OU":
            return column_types.objects(cells, np.nan)
        if encoding and encoding.categories.dtype == np.float32:
            # As a double, 0.1 would be an unseen category.
            return as_floats(name, cells).astype(np.float32)
        return column_types.infer(name, cells, keeps_integers)

    def _arrays(self, columns: Columns, keeps_integers: bool) -> Iterator[Array]:
        typed = [self._typed(name, cells, keeps_integers) for name, cells in columns.items()]
        if all(array.dtype != _OBJECT for array in typed):
            yield np.stack(typed, axis=1)

        objects = []
        for name, cells in columns.items():
            null = None if name in self._schema.none_columns else np.nan
            objects.append(column_types.objects(cells, null))
        yield np.stack(objects, axis=1)

    def _frames(
        self, columns: Columns, keeps_integers: bool, errors: list[Exception]
    ) -> Iterator[Any]:
        """Yields the DataFrame, and then other types for the columns that do not show theirs."""
        import pandas

        schema = self._schema
        count = len(next(iter(columns.values())))
        columns = {name: columns.get(name, [None] * count) for name in schema.names or columns}

        def frame(changes: dict[str, Any]) -> Any:
            typed = {}
            for name, cells in columns.items():
                typed[name] = self._typed(name, cells, keeps_integers)
                # pandas 3 would infer its type for text, which has no None and is slower.
                is_plain = name in schema.none_columns or not schema.has_own_code
                if is_plain and typed[name].dtype == _OBJECT:
                    typed[name] = pandas.Series(typed[name], dtype=object, copy=False)
            return pandas.DataFrame({**typed, **changes}, copy=False)

        known = schema.category_columns
        if wanted := [name for name in known if name in columns]:
            yield frame({name: known[name].categorical(columns[name]) for name in wanted})
            if not schema.has_own_code:
                return
        yield frame({})
        error_for_nan = errors[-1]

        blank = [name for name, cells in columns.items() if all(map(is_null, cells))]
        as_text = {name: pandas.Series([np.nan] * count, dtype=object) for name in blank}
        if blank:
            yield frame(as_text)
        if not schema.has_own_code:
            return

        # JSON has no type for dates.
        as_dates = {}
        for name, cells in columns.items():
            if name not in blank and column_types.are_dates(cells):
                as_dates[name] = column_types.dates(name, cells)
        if as_dates:
            yield frame(as_dates)
            error_for_nan = errors[-1]
        if as_dates and blank:
            yield frame({**as_dates, **as_text})
        # A ValueError refuses the null itself, which as a date would pass for the number -2^63.
        if not isinstance(error_for_nan, ValueError):
            for name in blank[:_MAX_BLANK_DATES]:
                yield frame({**as_dates, name: column_types.dates(name, columns[name])})

        # A model that was trained on 0.0 and 1.0 may be sent booleans.
        if flags := [name for name, cells in columns.items() if type(cells[0]) is bool]:
            yield frame({**as_dates, **{name: as_floats(name, columns[name]) for name in flags}})

    def _predict_without_columns(self, values: Values, options: Options) -> Tensors:
        """Serves a model whose first step has recorded nothing about its input."""
        first = self._schema.first_step
        is_hasher = getattr(first, "input_type", None) == "dict"
        if is_hasher or is_instance(first, "sklearn.feature_extraction", "DictVectorizer"):
            return self._call(_read_objects(values), options)
        if hasattr(first, "build_analyzer"):
            return self._call(_read_texts(values), options)

        if len(values) == 1:
            [(name, value)] = values.items()
            array = read_array(name, value)
            forms = [array, array[:, 0]] if array.shape[1:] == (1,) else [array]
            try:
                return self._call_first(lambda _: forms, {}, options)
            except RequestError:
                if not name or array.size != len(array):
                    raise

        # Own code may select columns by name or by position.
        if isinstance(values, Objects):
            return self._predict_objects(values, options)
        columns = Layout().read(values).columns
        try:
            return self._call_first(lambda _: [as_matrix(columns)], columns, options)
        except RequestError:
            return self._predict_table(columns, True, options)

    def _predict_objects(self, values: Objects, options: Options) -> Tensors:
        if self._layout.order:
            columns = Layout(self._layout.order, keeps_lists=True).read(values).columns
            return self._predict_table(columns, True, options)

        later = {name: index for index, name in enumerate(self._schema.later_names)}
        names = sorted(values.names(), key=lambda name: (later.get(name, len(later)), name))
        columns = Layout(names, keeps_lists=True).read(values).columns
        results = self._predict_table(columns, True, options)
        if len(names) == 1 or later.keys() >= set(names):
            return results

        # Only a second order shows whether the model reads the names.
        rotated = {name: columns[name] for name in [*names[1:], names[0]]}
        try:
            np.testing.assert_equal(self._predict_table(rotated, True, options), results)
        except AssertionError:
            raise unordered(names) from None
        except RequestError:
            # A later step that has the names refuses any other order.
            if later.keys().isdisjoint(names):
                raise unordered(names) from None
        return results

    def _explain(self, error: Exception, columns: Columns) -> Exception:
        """Adds the columns that may be at fault, which the libraries seldom name."""
        if isinstance(error, (RequestError, MemoryError)):
            return error
        schema = self._schema
        known = {name: column.categories for name, column in schema.category_columns.items()}
        for name, encoding in schema.encodings.items():
            if encoding.refuses_unseen and encoding.categories.dtype.kind != "M":
                known[name] = encoding.categories.tolist()

        unseen, texts, nulls = [], [], []
        for name, cells in columns.items():
            present = [cell for cell in cells if not is_null(cell)]
            if name in known:
                categories = set(known[name])
                others = [cell for cell in present if cell not in categories]
                unseen += [f"{cell!r:.50} is not a category of {name}" for cell in others[:1]]
            elif name not in schema.examples and name not in schema.unused:
                texts += [name] if str in set(map(type, present)) else []
            if len(present) < len(cells) and name not in schema.unused:
                nulls.append(name)

        hints = unseen[:3]
        hints += [f"there is text in {', '.join(texts)}"] if texts else []
        hints += [f"there are nulls in {', '.join(nulls)}"] if nulls else []
        hint = f" ({'; '.join(hints)})" if hints else ""
        return RequestError(f"the model cannot use this input{hint}: {summary(error)}")


def _needs_float32(estimator: Any) -> bool:
    """Unlike other estimators, k-means refuses floats of another size than it was fitted with."""
    kinds = ("KMeans", "MiniBatchKMeans", "BisectingKMeans")
    is_k_means = any(is_instance(estimator, "sklearn.cluster", kind) for kind in kinds)
    return is_k_means and estimator.cluster_centers_.dtype == np.float32


def _as_float32(features: Any) -> Any:
    if is_instance(features, "pandas", "DataFrame"):
        return features.astype(dict.fromkeys(features.select_dtypes(_FLOAT), np.float32))
    return (
        features.astype(np.float32) if getattr(features, "dtype", _OBJECT) == _FLOAT else features
    )


def _read_texts(values: Values) -> list[str]:
    [(name, texts)] = Layout(width=1).read(values).columns.items()
    if set(map(type, texts)) != {str}:
        raise RequestError(f"column {name} must hold text")
    return texts


def _read_objects(values: Values) -> list[dict[str, Any]]:
    """A DictVectorizer takes rows that have different keys, and lists of text as values."""
    if isinstance(values, Objects) and values.rows:
        return list(values.rows)
    if "" in values:
        raise RequestError("the model needs instances that are objects")
    columns = Layout(list(values)).read(values).columns
    return [dict(zip(columns, row)) for row in zip(*columns.values())]


def is_on(name: str) -> bool:
    """Reads a switch by the rules of `parse_switch` in muster-model."""
    value = os.environ.get(name, "")
    word = value.strip().lower()
    if word in ("1", "true", "yes", "on"):
        return True
    if word not in ("", "0", "false", "no", "off"):
        print(f"warning: {name}={value} is ignored; set it to 1 or 0", file=sys.stderr)
    return False
