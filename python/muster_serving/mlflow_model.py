"""MLflow models, with MLServer's runtime for them."""

from __future__ import annotations

import argparse
import asyncio
from collections.abc import Coroutine
from typing import Any

import numpy as np
from mlserver import ModelSettings
from mlserver.codecs import NumpyCodec, StringCodec
from mlserver.settings import ModelParameters
from mlserver.types import InferenceRequest, Parameters
from mlserver_mlflow import MLflowRuntime

from . import tensors
from .model import Array, Model, Options, Spec, Tensors, Values, as_text, conform
from .tabular import read_table


class _Runtime(Model):
    platform = "mlflow"

    def __init__(self, options: argparse.Namespace) -> None:
        parameters = ModelParameters(uri=str(options.model_dir))
        settings = ModelSettings(
            name=options.model_name, implementation=MLflowRuntime, parameters=parameters
        )
        self._runtime = MLflowRuntime(settings)
        asyncio.run(self._runtime.load())
        self._is_table = getattr(settings.parameters, "content_type", None) == "pd"
        self.inputs = [self._spec(tensor) for tensor in settings.inputs]
        self.outputs = [self._spec(tensor) for tensor in settings.outputs]

    def _spec(self, tensor: Any) -> Spec:
        shape = (-1,) if self._is_table else tuple(tensor.shape)
        return Spec(tensor.name, tensors.dtype_of(tensor.datatype), shape)

    def predict(self, values: Values, options: Options) -> Tensors:
        if self._is_table:
            names = [spec.name for spec in self.inputs]
            columns = read_table(values, names, len(names)).T
            arrays = conform(dict(zip(names, columns)), self.inputs)
        elif self.inputs:
            arrays = conform(values, self.inputs)
        else:
            arrays = {
                name or "input-0": read_table({name: values[name]}, (), None) for name in values
            }
        is_table = self._is_table or (not self.inputs and len(arrays) > 1)
        request = InferenceRequest(
            inputs=[_encode(name, array) for name, array in arrays.items()],
            parameters=Parameters(content_type="pd") if is_table else None,
        )
        response = _finish(self._runtime.predict(request))
        return {output.name: _decode(output) for output in response.outputs}


def _encode(name: str, array: Array) -> Any:
    if array.dtype.kind == "O":
        return StringCodec.encode_input(name, as_text(array).ravel().tolist(), use_bytes=False)
    encoded = NumpyCodec.encode_input(name, array)
    encoded.shape = list(array.shape)
    return encoded


def _decode(output: Any) -> Array:
    dtype = tensors.dtype_of(output.datatype)
    array = np.array(list(output.data), dtype=dtype).reshape(output.shape)
    # MLServer gives every vector a second dimension.
    return array[:, 0] if array.ndim == 2 and array.shape[1] == 1 else array


def _finish(prediction: Coroutine[Any, Any, Any]) -> Any:
    """Runs a coroutine that never waits, on a thread that may already have an event loop."""
    try:
        prediction.send(None)
    except StopIteration as end:
        return end.value
    raise OSError("MLServer's runtime waits for an event")


load = _Runtime
