"""PyTorch models that hold their own code: those of torch.export, and TorchScript."""

from __future__ import annotations

import argparse
import importlib
import zipfile
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch.utils import _pytree as pytree

from .model import Array, Model, Options, Spec, Tensors, Values, conform, match_names, to_array

_DEVICE = "cuda" if torch.cuda.is_available() else "cpu"


def load(options: argparse.Namespace) -> Model:
    with zipfile.ZipFile(options.model_dir) as archive:
        is_script = any(name.endswith("constants.pkl") for name in archive.namelist())
    return _Script(options.model_dir) if is_script else _Exported(options.model_dir)


def _to_numpy(tensor: Any) -> Array:
    tensor = torch.as_tensor(tensor).cpu()
    array: Array = (tensor.float() if tensor.dtype == torch.bfloat16 else tensor).numpy()
    return array


def _named(result: Any) -> dict[str, Any]:
    if isinstance(result, dict):
        return {str(name): value for name, value in result.items() if value is not None}
    leaves = [leaf for leaf in pytree.tree_flatten(result)[0] if leaf is not None]
    return {f"output-{index}": leaf for index, leaf in enumerate(leaves)}


def _spec(name: str, tensor: Any) -> Spec:
    shape = tuple(size if isinstance(size, int) else -1 for size in tensor.shape)
    return Spec(name, _to_numpy(torch.empty(0, dtype=tensor.dtype)).dtype, shape)


class _Exported(Model):
    platform = "pytorch"

    def __init__(self, path: Path) -> None:
        # Given a name, torch insists on the ending .pt2.
        with path.open("rb") as file:
            program: Any = torch.export.load(file)
        if _DEVICE != "cpu":
            passes = importlib.import_module("torch.export.passes")
            program = passes.move_to_device_pass(program, _DEVICE)
        self._module, self._layout = program.module(), program.call_spec.in_spec
        traced = {node.name: node.meta.get("val") for node in program.graph.nodes}
        signature = program.graph_signature
        # Arguments that are not tensors were fixed by the export.
        self._arguments: list[tuple[Any, Any]] = [
            (name, traced.get(name) if isinstance(name, str) else None)
            for name in signature.user_inputs
        ]
        self.inputs = [_spec(name, x) for name, x in self._arguments if torch.is_tensor(x)]
        results = [traced.get(name) for name in signature.user_outputs]
        outputs = _named(pytree.tree_unflatten(results, program.call_spec.out_spec))
        self.outputs = [_spec(name, x) for name, x in outputs.items() if torch.is_tensor(x)]
        if any(spec.shape and spec.shape[0] > 0 for spec in self.inputs):
            print("warning: the batch size is fixed; export with dynamic_shapes to allow any")

    def predict(self, values: Values, options: Options) -> Tensors:
        arrays = conform(values, self.inputs)
        flat = [
            torch.from_numpy(arrays[name]).to(_DEVICE, x.dtype) if torch.is_tensor(x) else name
            for name, x in self._arguments
        ]
        arguments, keywords = pytree.tree_unflatten(flat, self._layout)
        with torch.inference_mode():
            result = self._module(*arguments, **keywords)
        return {name: _to_numpy(value) for name, value in _named(result).items()}


class _Script(Model):
    platform = "torchscript"

    def __init__(self, path: Path) -> None:
        # Recent versions no longer export this function from torch.jit.
        serialization = importlib.import_module("torch.jit._serialization")
        self._module = serialization.load(str(path), map_location=_DEVICE).eval()
        arguments = self._module.forward.schema.arguments[1:]
        self._names = [argument.name for argument in arguments if not argument.has_default_value()]
        weights = [weight for weight in self._module.parameters() if weight.is_floating_point()]
        self._float = weights[0].dtype if weights else torch.float32
        # The file has no shapes. A model that starts with a linear layer shows its width.
        shape = (-1, weights[0].shape[1]) if weights and weights[0].ndim == 2 else None
        self.inputs = [Spec(name, np.dtype("float32"), shape) for name in self._names]

    def predict(self, values: Values, options: Options) -> Tensors:
        given = zip(self._names, match_names(values, self._names))
        tensors = [torch.from_numpy(_guess_type(name, value)).to(_DEVICE) for name, value in given]
        with torch.inference_mode():
            try:
                cast = [x.to(self._float) if x.is_floating_point() else x for x in tensors]
                result = self._module(*cast)
            except RuntimeError:
                if all(x.is_floating_point() for x in tensors):
                    raise
                # JSON does not tell indices from floats that happen to be whole.
                result = self._module(*[x.to(self._float) for x in tensors])
        return {name: _to_numpy(value) for name, value in _named(result).items()}


def _guess_type(name: str, value: Any) -> Array:
    if isinstance(value, np.ndarray) and value.dtype.kind != "O":
        return value
    floats = to_array(name, value, np.dtype(np.float64))
    first = value
    while isinstance(first, list):
        first = first[0]
    is_whole = isinstance(first, int) and bool((floats == np.trunc(floats).clip(-1e15, 1e15)).all())
    return floats.astype(np.int64) if is_whole else floats
