"""A predictor that has `load` and `predict`, as functions or as the methods of one class."""

from __future__ import annotations

import argparse
import asyncio
import base64
import inspect
import time
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType
from typing import Any

import numpy as np
import orjson

from . import json_body, v1
from .api import Api, Request, Response
from .model import Array, Model, Options, RequestError, Tensors, Values
from .user_code import Source

_FORMS = "define load(path) and predict(model, instances), or a subclass of kserve.Model"
_PARAMETERS = "parameters"


class NotAPredictor(Exception):
    """A file does not have the form of a predictor."""


class Caller:
    """Calls a user's functions, of which some may be coroutines that share an event loop."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        asyncio.set_event_loop(self._loop)

    def __call__(self, function: Callable[..., Any], *arguments: Any, **keywords: Any) -> Any:
        result = function(*arguments, **keywords)
        return self._loop.run_until_complete(result) if inspect.isawaitable(result) else result


@contextmanager
def answering_errors(source: Source, status_of: Callable[[BaseException], int]) -> Iterator[None]:
    """Turns what a user's code raises, `SystemExit` included, into an answer."""
    try:
        yield
    except RequestError:
        raise
    except BaseException as error:
        status = status_of(error)
        if status >= 500:
            traceback.print_exc()
        raise RequestError(f"the predictor raised {source.describe(error)}", status) from None


def accepts(function: Callable[..., Any], count: int) -> bool:
    """Whether a function can be called with this many arguments, besides `parameters`."""
    signature = inspect.signature(function)
    others = [given for given in signature.parameters.values() if given.name != _PARAMETERS]
    try:
        signature.replace(parameters=others).bind(*[None] * count)
    except TypeError:
        return False
    return True


def load(module: ModuleType, source: Source, path: Path, options: argparse.Namespace) -> Api:
    owner = _owner(module)
    call = Caller()
    loaded = None
    if hasattr(owner, "load"):
        if accepts(owner.load, 1):
            loaded = call(owner.load, path)
        elif accepts(owner.load, 0):
            loaded = call(owner.load)
        else:
            raise NotAPredictor("load() must take the model's path, or nothing")

    if loaded is not None and owner is module and accepts(owner.predict, 2):
        leading = [loaded]
    elif accepts(owner.predict, 1):
        leading = []
    elif loaded is None and accepts(owner.predict, 2):
        raise NotAPredictor("predict() takes a model, so load() must return one")
    else:
        raise NotAPredictor(f"predict() takes other arguments; {_FORMS}")

    takes_parameters = _PARAMETERS in inspect.signature(owner.predict).parameters

    def predict(instances: Any, parameters: Mapping[str, Any]) -> Any:
        keywords = {_PARAMETERS: dict(parameters)} if takes_parameters else {}
        with answering_errors(source, lambda error: 400 if isinstance(error, ValueError) else 500):
            return call(owner.predict, *leading, instances, **keywords)

    model = _Predictor(predict, getattr(module, "EXAMPLE", [[0]]))
    if owner is not module:
        model.chosen = {"class": type(owner).__name__}
    return _PredictorApi(options.model_name, model, options.max_body_bytes)


def _owner(module: ModuleType) -> Any:
    """Returns the module, or an instance of its class, that has `predict`."""
    if callable(getattr(module, "predict", None)):
        return module
    classes = [
        value
        for value in vars(module).values()
        if isinstance(value, type)
        and value.__module__ == module.__name__
        and hasattr(value, "load")
        and hasattr(value, "predict")
    ]
    return only_class(classes)()


def only_class(classes: list[type]) -> type:
    """Returns the one class that none of the others extends."""
    bases = {base for each in classes for base in each.__mro__[1:]}
    leaves = [each for each in dict.fromkeys(classes) if each not in bases]
    if not leaves:
        raise NotAPredictor(f"it has no predict(); {_FORMS}")
    if len(leaves) > 1:
        names = ", ".join(each.__name__ for each in leaves)
        raise NotAPredictor(f"it has several predictors ({names}); keep one of them in this file")
    return leaves[0]


class _Predictor(Model):
    platform = "python"

    def __init__(self, function: Callable[[Any, Mapping[str, Any]], Any], example: Any) -> None:
        self.function = function
        self._example = example

    def predict(self, values: Values, options: Options) -> Tensors:
        """Gives tensors the form of V1's instances, so that one function serves all protocols."""
        columns = {name: _to_list(np.asarray(value)) for name, value in values.items()}
        if len(columns) == 1:
            instances = next(iter(columns.values()))
        elif len({len(column) for column in columns.values()}) == 1:
            instances = [dict(zip(columns, row)) for row in zip(*columns.values())]
        else:
            raise RequestError("all inputs must have the same first dimension")
        return to_tensors(self.function(instances, options.parameters))

    def example(self) -> Any:
        return self._example


class _PredictorApi(Api):
    model: _Predictor

    def _predict_v1(self, request: Request) -> Response:
        body = self._body(request)
        parsed = json_body.parse(body)
        instances = parsed.get("instances", parsed.get("inputs"))
        if instances is None:
            raise RequestError('the body must have "instances"')
        if b'"b64"' in body:
            instances = v1.decode_base64(instances)

        started = time.perf_counter()
        result = self.model.function(instances, v1.read_options(parsed).parameters)
        self._count_prediction(started)
        return Response(200, to_json({"predictions": result}))


def _to_list(array: Array) -> list[Any]:
    array = np.atleast_1d(array)
    if array.dtype.kind == "O":
        items = [_text_if_possible(item) for item in array.flat]
        array = np.array(items, dtype=object).reshape(array.shape)
    rows: list[Any] = array.tolist()
    return rows


def _text_if_possible(item: Any) -> Any:
    try:
        return item.decode() if isinstance(item, bytes) else item
    except UnicodeDecodeError:
        return item


def to_json(result: Any) -> bytes:
    try:
        return orjson.dumps(result, default=_plain, option=orjson.OPT_NON_STR_KEYS)
    except TypeError as error:
        advice = "return lists, dictionaries, numbers, text, arrays, tensors or a DataFrame"
        raise RequestError(f"the predictor's result is not JSON ({error}); {advice}", 500) from None


def _plain(value: Any) -> Any:
    if isinstance(value, bytes):
        return {"b64": base64.b64encode(value).decode()}
    if hasattr(value, "columns") and hasattr(value, "to_dict"):
        return value.to_dict(orient="records")
    if hasattr(value, "tolist"):
        return value.tolist()
    if hasattr(value, "isoformat"):
        return value.isoformat()
    if isinstance(value, tuple):
        return list(value)
    raise TypeError


def to_tensors(result: Any) -> Tensors:
    """Returns one output for each key of a result or of its rows, or else the output `predict`."""
    if isinstance(result, np.ndarray) and result.dtype.kind in "biuf":
        return {"predict": np.atleast_1d(result)}
    result = orjson.loads(to_json(result))
    has_objects = isinstance(result, list) and all(isinstance(row, dict) for row in result)
    if has_objects and result and all(row.keys() == result[0].keys() for row in result):
        result = {name: [row[name] for row in result] for name in result[0]}
    if not isinstance(result, dict) or not result:
        result = {"predict": result}
    return {name: _to_tensor(value) for name, value in result.items()}


def _to_tensor(value: Any) -> Array:
    """What is not a rectangle of numbers or of text becomes one JSON text for each row."""
    rows = value if isinstance(value, list) else [value]
    items = np.array(rows, dtype=object)
    kinds = {type(item) for item in items.flat}
    if kinds == {str}:
        return items
    if kinds in ({bool}, {int}):
        return np.array(rows)
    if kinds <= {int, float, type(None)}:
        return np.array(rows, dtype=np.float64)
    return np.array([orjson.dumps(row).decode() for row in rows], dtype=object)
