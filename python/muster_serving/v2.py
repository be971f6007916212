"""The HTTP bodies of the V2 protocol, with Triton's extension for binary tensors."""

from __future__ import annotations

import os
from typing import Any, NamedTuple

from . import json_body, tensors
from .model import Options, RequestError, Spec, Tensors, Values


class Inference(NamedTuple):
    id: str
    inputs: Values
    options: Options
    binary_outputs: dict[str, bool]
    """By name. The empty name holds the default."""


def describe(spec: Spec) -> dict[str, Any]:
    shape = [-1] if spec.shape is None else list(spec.shape)
    return {"name": spec.name, "datatype": tensors.datatype(spec.dtype), "shape": shape}


def _named_objects(request: dict[str, Any], key: str) -> list[dict[str, Any]]:
    items = request.get(key) or []
    if not isinstance(items, list) or not all(
        isinstance(item, dict) and isinstance(item.get("name"), str) for item in items
    ):
        raise RequestError(f'"{key}" must be a list of objects that have a "name"')
    return items


def _parameter(holder: dict[str, Any], name: str) -> Any:
    parameters = holder.get("parameters")
    return parameters.get(name) if isinstance(parameters, dict) else None


def read(body: bytes, header_length: bytes | None) -> Inference:
    """`header_length` says where the JSON ends and the binary tensors begin."""
    end = len(body)
    if header_length is not None:
        if not header_length.isdigit() or len(header_length) > 18 or int(header_length) > end:
            raise RequestError("Inference-Header-Content-Length must be a length within the body")
        end = int(header_length)
    request, rest = json_body.parse(body[:end]), memoryview(body)[end:]
    inputs = {}
    for tensor in _named_objects(request, "inputs"):
        name, kind, shape = tensor["name"], tensor.get("datatype"), tensor.get("shape")
        size = _parameter(tensor, "binary_data_size")
        if name in inputs:
            raise RequestError(f"input {name} is given twice")
        if "data" in tensor:
            inputs[name] = tensors.from_items(name, kind, shape, tensor["data"])
        elif type(size) is int and 0 <= size <= len(rest):
            inputs[name], rest = tensors.from_bytes(name, kind, shape, rest[:size]), rest[size:]
        else:
            raise RequestError(f'input {name} needs "data", or a binary_data_size within the body')
    if not inputs:
        raise RequestError('the body must have "inputs", a list that is not empty')
    if rest:
        raise RequestError(f"{len(rest)} bytes of the body belong to no input")
    outputs = _named_objects(request, "outputs")
    binary = {"": _parameter(request, "binary_data_output") is True}
    for output in outputs:
        if _parameter(output, "classification"):
            raise RequestError("the classification extension is not supported")
        if (wish := _parameter(output, "binary_data")) is not None:
            binary[output["name"]] = wish is True
    parameters = request.get("parameters")
    options = Options(
        outputs=[output["name"] for output in outputs],
        parameters=parameters if isinstance(parameters, dict) else {},
    )
    return Inference(str(request.get("id") or os.urandom(16).hex()), inputs, options, binary)


def answer(model_name: str, request: Inference, outputs: Tensors) -> tuple[bytes, list[bytes]]:
    """Returns the JSON, and the binary tensors that follow it."""
    described, binary = [], []
    for name, array in outputs.items():
        output = describe(Spec(name, array.dtype, array.shape))
        if request.binary_outputs.get(name, request.binary_outputs[""]):
            binary.append(tensors.to_bytes(array))
            output["parameters"] = {"binary_data_size": len(binary[-1])}
        else:
            output["data"] = array.ravel()
        described.append(output)
    header = {"model_name": model_name, "id": request.id, "outputs": described}
    return json_body.dump(header), binary
