"""TensorFlow's SavedModels."""

from __future__ import annotations

import argparse
from typing import Any

import numpy as np
import tensorflow as tf

from .model import Model, Options, RequestError, Spec, Tensors, Values, conform

_DEFAULT_SIGNATURE = "serving_default"


def _specs(tensors: dict[str, Any]) -> list[Spec]:
    specs = []
    for name, tensor in sorted(tensors.items()):
        shape = None
        if tensor.shape.rank is not None:
            shape = tuple(-1 if size is None else size for size in tensor.shape.as_list())
        specs.append(Spec(name, np.dtype(tensor.dtype.as_numpy_dtype), shape))
    return specs


class _SavedModel(Model):
    platform = "tensorflow"

    def __init__(self, options: argparse.Namespace) -> None:
        # The signatures do not keep the variables alive.
        self._loaded = tf.saved_model.load(str(options.model_dir), tags=["serve"])
        self._signatures = {
            name: (function, _specs(function.structured_input_signature[1]))
            for name, function in self._loaded.signatures.items()
        }
        if not self._signatures:
            raise ValueError("it has no signature; save it with signatures=, or with export()")
        has_default = _DEFAULT_SIGNATURE in self._signatures
        self._default = _DEFAULT_SIGNATURE if has_default else min(self._signatures)
        function, self.inputs = self._signatures[self._default]
        self.outputs = _specs(function.structured_outputs)

    def predict(self, values: Values, options: Options) -> Tensors:
        name = options.signature or self._default
        if name not in self._signatures:
            known = ", ".join(self._signatures)
            raise RequestError(f"the model has no signature {name}, but {known}")
        function, specs = self._signatures[name]
        inputs = {name: tf.constant(array) for name, array in conform(values, specs).items()}
        return {name: np.asarray(result.numpy()) for name, result in function(**inputs).items()}


load = _SavedModel
