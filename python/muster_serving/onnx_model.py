"""ONNX models, with ONNX Runtime."""

from __future__ import annotations

import argparse
import os
from typing import Any

import numpy as np
import onnxruntime

from .model import Model, Options, Spec, Tensors, Values, as_text, conform

_TYPES = {"float": "float32", "double": "float64", "string": "object", "bfloat16": "float32"}


def _spec(argument: Any) -> Spec:
    if not argument.type.startswith("tensor("):
        return Spec(argument.name, np.dtype("float32"), None)
    name = argument.type[len("tensor(") : -1]
    shape = tuple(size if isinstance(size, int) else -1 for size in argument.shape)
    return Spec(argument.name, np.dtype(_TYPES.get(name, name)), shape or None)


class _Session(Model):
    platform = "onnx"

    def __init__(self, options: argparse.Namespace) -> None:
        onnxruntime.disable_telemetry_events()
        settings = onnxruntime.SessionOptions()
        # By default it would start a thread for each core of the node.
        settings.intra_op_num_threads = int(os.environ.get("OMP_NUM_THREADS", 0))
        settings.log_severity_level = 4
        providers = ["CPUExecutionProvider"]
        if "CUDAExecutionProvider" in onnxruntime.get_available_providers():
            onnxruntime.preload_dlls()
            providers.insert(0, "CUDAExecutionProvider")
        self._session = onnxruntime.InferenceSession(options.model_dir, settings, providers)
        # If CUDA does not start, the session falls back to the CPU.
        has_gpu = os.environ.get("CUDA_VISIBLE_DEVICES", "") not in ("", "-1")
        if has_gpu and "CUDAExecutionProvider" not in self._session.get_providers():
            self.warnings = ["ONNX Runtime cannot use the GPU, so the model runs on the CPU"]
        self.inputs = [_spec(argument) for argument in self._session.get_inputs()]
        self.outputs = [_spec(argument) for argument in self._session.get_outputs()]

    def predict(self, values: Values, options: Options) -> Tensors:
        inputs = conform(values, self.inputs)
        feed = {name: as_text(x) if x.dtype.kind == "O" else x for name, x in inputs.items()}
        results = self._session.run(None, feed)
        return {spec.name: _array(result) for spec, result in zip(self.outputs, results)}


def _array(result: Any) -> Any:
    # Converted classifiers give the probabilities of each row as a map by class.
    if isinstance(result, list) and result and isinstance(result[0], dict):
        return np.array([list(row.values()) for row in result], dtype=np.float32)
    return np.asarray(result)


load = _Session
