"""The bodies of the V1 protocol, with the additions of TensorFlow Serving and MLflow."""

from __future__ import annotations

import base64
from typing import Any

from .model import Objects, Options, RequestError, Tensors, Values

_INSTANCES_KEYS = ("instances", "inputs", "dataframe_records")


def read_inputs(
    request: dict[str, Any], has_base64: bool, takes_partial_rows: bool = False
) -> Values:
    key = next((key for key in _INSTANCES_KEYS if key in request), "dataframe_split")
    given = decode_base64(request.get(key)) if has_base64 else request.get(key)
    if key == "dataframe_split" and isinstance(given, dict):
        if "columns" in given:
            return _read_split(given["columns"], given.get("data"))
        given = given.get("data")

    if isinstance(given, dict) and given:
        return Objects(given)
    if not isinstance(given, list) or not given:
        raise RequestError('the body must have "instances", a list that is not empty')
    if not isinstance(given[0], dict):
        return {"": given}
    return read_objects(given, takes_partial_rows)


def read_objects(rows: list[Any], takes_partial_rows: bool) -> Objects:
    if not all(isinstance(row, dict) for row in rows):
        raise RequestError("either all instances must be objects, or none")
    first = rows[0]
    if not takes_partial_rows and (not first or any(row.keys() != first.keys() for row in rows)):
        raise RequestError("all instances must name the same inputs")

    shared = set(first).intersection(*rows)
    values = Objects({name: [row[name] for row in rows] for name in first if name in shared})
    values.rows = rows
    return values


def _read_split(names: Any, rows: Any) -> Values:
    if not (isinstance(names, list) and isinstance(rows, list) and names and rows) or not all(
        isinstance(row, list) and len(row) == len(names) for row in rows
    ):
        raise RequestError("dataframe_split must have rows, each with a value for each column")
    values = {str(name): list(column) for name, column in zip(names, zip(*rows))}
    if len(values) < len(names):
        raise RequestError("dataframe_split names a column twice")
    return values


def decode_base64(value: Any) -> Any:
    if isinstance(value, list):
        return [decode_base64(item) for item in value]
    if not isinstance(value, dict):
        return value
    if value.keys() != {"b64"}:
        return {name: decode_base64(item) for name, item in value.items()}
    try:
        return base64.b64decode(value["b64"])
    except (ValueError, TypeError):
        raise RequestError('a value of "b64" is not base64') from None


def read_options(request: dict[str, Any]) -> Options:
    signature = request.get("signature_name")
    if signature is not None and not isinstance(signature, str):
        raise RequestError('"signature_name" must be a string')
    parameters = request.get("params", request.get("parameters"))
    if "params" in request and not isinstance(parameters, (dict, type(None))):
        raise RequestError('"params" must be an object')
    return Options(
        signature=signature,
        parameters=parameters if isinstance(parameters, dict) else {},
        has_instances="instances" in request,
        is_split=request.keys().isdisjoint(_INSTANCES_KEYS),
        is_v1=True,
    )


def answer(outputs: Tensors, is_columnar: bool) -> dict[str, Any]:
    key = "outputs" if is_columnar else "predictions"
    if len(outputs) == 1:
        return {key: next(iter(outputs.values()))}
    lengths = {len(array) if array.ndim else None for array in outputs.values()}
    if is_columnar or len(lengths) > 1 or None in lengths:
        return {key: outputs}
    return {key: [dict(zip(outputs, row)) for row in zip(*outputs.values())]}
