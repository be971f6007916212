"""The bodies of the V1 protocol, with the additions of TensorFlow Serving and MLflow."""

from __future__ import annotations

import base64
from typing import Any

from .model import Options, RequestError, Tensors, Values


def read_inputs(request: dict[str, Any], has_base64: bool) -> Values:
    given = _instances(request)
    if has_base64:
        given = _decode_base64(given)
    if isinstance(given, dict) and given:
        return given
    if not isinstance(given, list) or not given:
        raise RequestError('the body must have "instances", a list that is not empty')
    first = given[0]
    if not isinstance(first, dict):
        return {"": given}
    if not first or not all(isinstance(row, dict) and row.keys() == first.keys() for row in given):
        raise RequestError("all instances must name the same inputs")
    return {name: [row[name] for row in given] for name in first}


def _instances(request: dict[str, Any]) -> Any:
    for key in ("instances", "inputs", "dataframe_records"):
        if key in request:
            return request[key]
    split = request.get("dataframe_split")
    if not isinstance(split, dict) or "columns" not in split:
        return split.get("data") if isinstance(split, dict) else None
    names, rows = split["columns"], split.get("data")
    if not (isinstance(names, list) and isinstance(rows, list)) or not all(
        isinstance(row, list) and len(row) == len(names) for row in rows
    ):
        raise RequestError("each row of dataframe_split must have a value for each column")
    return [dict(zip(map(str, names), row)) for row in rows]


def _decode_base64(value: Any) -> Any:
    if isinstance(value, list):
        return [_decode_base64(item) for item in value]
    if not isinstance(value, dict):
        return value
    if value.keys() != {"b64"}:
        return {name: _decode_base64(item) for name, item in value.items()}
    try:
        return base64.b64decode(value["b64"])
    except (ValueError, TypeError):
        raise RequestError('a value of "b64" is not base64') from None


def read_options(request: dict[str, Any]) -> Options:
    signature = request.get("signature_name")
    if signature is not None and not isinstance(signature, str):
        raise RequestError('"signature_name" must be a string')
    return Options(signature=signature)


def answer(outputs: Tensors, is_columnar: bool) -> dict[str, Any]:
    key = "outputs" if is_columnar else "predictions"
    if len(outputs) == 1:
        return {key: next(iter(outputs.values()))}
    lengths = {len(array) if array.ndim else None for array in outputs.values()}
    if is_columnar or len(lengths) > 1 or None in lengths:
        return {key: outputs}
    return {key: [dict(zip(outputs, row)) for row in zip(*outputs.values())]}
