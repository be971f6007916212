"""A predictor that is a `kserve.Model`. It gets and returns the objects of KServe's SDK."""

from __future__ import annotations

import argparse
import inspect
import runpy
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path
from types import ModuleType
from typing import Any

import kserve
import numpy as np
from kserve.errors import InvalidInput, ModelNotReady
from kserve.model import InferenceVerb

from . import json_body, tensors, v2
from .api import HEADER_LENGTH, Api, Request, Response
from .model import Model, Options, RequestError, Spec, Tensors, Values
from .plain_predictor import Caller, NotAPredictor, accepts, answering_errors, only_class, to_json
from .user_code import Source

_PATH_PARAMETERS = ("model_dir", "model_path", "path")
# curl sends the last one unless it is told another.
_JSON_TYPES = ("", "application/json", "application/x-www-form-urlencoded")


class _Started(BaseException):
    """Ends a script where it would start KServe's server."""

    def __init__(self, models: Any) -> None:
        self.models = list(models)


def from_script(source: Source, path: Path, options: argparse.Namespace) -> Api:
    """Runs a script that starts a `ModelServer`, and takes the model that it passes to that."""

    def start(_server: Any, models: Any) -> None:
        raise _Started(models)

    kserve.ModelServer.start = start
    # A script may refuse arguments that it does not know.
    text = source.file.read_text(errors="replace")
    if "model_name" in text:
        sys.argv.append(f"--model_name={options.model_name}")
    if "--model_dir" in text:
        sys.argv.append(f"--model_dir={path}")

    call = Caller()
    try:
        runpy.run_path(str(source.file), run_name="__main__")
    except _Started as started:
        models = started.models
    else:
        raise NotAPredictor("it has ended without calling ModelServer().start()")
    if len(models) != 1:
        raise NotAPredictor(f"it starts {len(models)} models, but a service has one")
    return _start(models[0], call, source, path, options)


def model_classes(module: ModuleType) -> list[type]:
    return [
        value
        for value in vars(module).values()
        if isinstance(value, type)
        and issubclass(value, kserve.Model)
        and not value.__module__.startswith("kserve.")
    ]


def from_class(classes: list[type], source: Source, path: Path, options: argparse.Namespace) -> Api:
    model_class = only_class(classes)
    arguments = {}
    for name, parameter in inspect.signature(model_class).parameters.items():
        is_variadic = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        if name in ("name", "model_name"):
            arguments[name] = options.model_name
        elif name in _PATH_PARAMETERS:
            arguments[name] = str(path)
        elif parameter.default is parameter.empty and not is_variadic:
            raise NotAPredictor(
                f"{model_class.__name__}() needs the argument {name}; give it a default, or create "
                "the model in the file and pass it to ModelServer().start()"
            )

    call = Caller()
    return _start(model_class(**arguments), call, source, path, options)


def _start(
    model: Any, call: Caller, source: Source, path: Path, options: argparse.Namespace
) -> Api:
    name = type(model).__name__
    if not isinstance(model, kserve.Model) or getattr(model, "engine", False):
        raise NotAPredictor(
            f"{name} is not a kserve.Model, or has an engine; run it as your own container"
        )
    if not model.ready:
        call(model.load, *([] if accepts(model.load, 0) else [str(path)]))
    if hasattr(model, "start"):
        call(model.start)
    if not model.ready:
        raise NotAPredictor(f"{name} is not ready after load(); set self.ready = True there")
    return _KServeApi(options.model_name, _Wrapped(model, call, source), options.max_body_bytes)


def _status(error: BaseException) -> int:
    if isinstance(error, InvalidInput):
        return 400
    if isinstance(error, NotImplementedError):
        return 501
    if isinstance(error, ModelNotReady):
        return 503
    return 500


def _specs(described: list[dict[str, Any]]) -> list[Spec]:
    return [
        Spec(each["name"], tensors.TYPES[each["datatype"]], tuple(each["shape"]))
        for each in described
    ]


async def _join(chunks: AsyncIterator[Any]) -> bytes:
    return b"".join([chunk.encode() if isinstance(chunk, str) else chunk async for chunk in chunks])


class _Wrapped(Model):
    platform = "kserve"

    def __init__(self, model: Any, call: Caller, source: Source) -> None:
        self._model = model
        self._call = call
        self._source = source
        self.inputs = _specs(call(model.get_input_types))
        self.outputs = _specs(call(model.get_output_types))
        self.chosen = {"class": type(model).__name__, "library": "kserve"}

    def run(self, body: Any, headers: dict[str, str], verb: Any) -> tuple[Any, dict[str, str]]:
        """Returns the result of all stages, and the headers that the model has set."""
        with answering_errors(self._source, _status):
            answer = self._call(self._model, body, headers=headers, verb=verb)
            # Older versions of the SDK return no headers.
            result, more = answer if isinstance(answer, tuple) else (answer, {})
            if isinstance(result, AsyncIterator):
                result = self._call(_join, result)
        return result, more

    def predict(self, values: Values, options: Options) -> Tensors:
        inputs = []
        for name, array in values.items():
            tensor = kserve.InferInput(name, list(array.shape), tensors.datatype(array.dtype))
            tensor.set_data_from_numpy(array, binary_data=array.dtype.kind not in "biuf")
            inputs.append(tensor)
        request = kserve.InferRequest(self._model.name, inputs, parameters=dict(options.parameters))

        result, _ = self.run(request, {}, InferenceVerb.PREDICT)
        if not isinstance(result, kserve.InferResponse):
            raise RequestError("for gRPC, the predictor must return an InferResponse", 500)
        return {output.name: np.asarray(output.as_numpy()) for output in result.outputs}


class _KServeApi(Api):
    model: _Wrapped

    def _predict_v1(self, request: Request) -> Response:
        return self._answer(request, self._read(request), InferenceVerb.PREDICT)

    def _explain(self, request: Request) -> Response:
        return self._answer(request, self._read(request), InferenceVerb.EXPLAIN)

    def _infer(self, request: Request) -> Response:
        body = self._body(request)
        length = request.headers.get(HEADER_LENGTH)
        # The SDK does not say what is wrong with a request.
        checked = v2.read(body, length)
        parsed = kserve.InferRequest.from_bytes(body, int(length or len(body)), self.name)
        parsed.id = checked.id
        return self._answer(request, parsed, InferenceVerb.PREDICT)

    def _read(self, request: Request) -> Any:
        body = self._body(request)
        kind = request.headers.get(b"content-type", b"").decode("latin-1").partition(";")[0]
        return json_body.parse(body) if kind in _JSON_TYPES else body

    def _answer(self, request: Request, body: Any, verb: Any) -> Response:
        given = request.headers.items()
        headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in given}
        started = time.perf_counter()
        result, more = self.model.run(body, headers, verb)
        self._count_prediction(started)

        answered = {name.lower().encode(): value.encode() for name, value in more.items()}
        answered.pop(b"content-length", None)
        if any(b"\n" in name + value or b"\r" in name + value for name, value in answered.items()):
            raise RequestError("the predictor has set a header with a line break", 500)
        if isinstance(result, kserve.InferResponse):
            result, length = result.to_rest()
            if length is not None:
                answered[HEADER_LENGTH] = b"%d" % length

        if isinstance(result, (str, bytes)):
            content = result.encode() if isinstance(result, str) else result
            answered.setdefault(b"content-type", b"application/octet-stream")
        else:
            content = to_json(result)
            answered.setdefault(b"content-type", b"application/json")
        return Response(200, content, tuple(answered.items()))
