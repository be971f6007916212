"""The data types of the V2 protocol, and tensors as bytes."""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from . import json_body
from .model import Array, RequestError, to_array

TYPES: dict[str, np.dtype[Any]] = {
    "BOOL": np.dtype("?"),
    **{f"INT{8 * size}": np.dtype(f"<i{size}") for size in (1, 2, 4, 8)},
    **{f"UINT{8 * size}": np.dtype(f"<u{size}") for size in (1, 2, 4, 8)},
    **{f"FP{8 * size}": np.dtype(f"<f{size}") for size in (2, 4, 8)},
    "BYTES": np.dtype(object),
}
_NAMES = {dtype: name for name, dtype in TYPES.items()}
_MAX_DIMENSIONS = 32


def datatype(dtype: np.dtype[Any]) -> str:
    return _NAMES.get(dtype, "BYTES")


def _layout(name: str, type_name: Any, shape: Any) -> tuple[np.dtype[Any], int]:
    if not isinstance(type_name, str) or type_name not in TYPES:
        raise RequestError(f"the datatype of input {name} must be one of {', '.join(TYPES)}")
    if (
        not isinstance(shape, list)
        or len(shape) > _MAX_DIMENSIONS
        or not all(type(size) is int and 0 < size < 2**63 for size in shape)
    ):
        raise RequestError(f"the shape of input {name} must be a list of positive integers")
    return TYPES[type_name], math.prod(shape)


def _to_text(name: str, items: Any) -> Array:
    """Keeps nulls, which tables take as missing values. Other models refuse them."""
    array = np.array(items, dtype=object)
    to_array(name, np.where(np.equal(array, np.array(None)), "", array), array.dtype)
    return array


def _to_numbers(name: str, items: Any, dtype: np.dtype[Any]) -> Array:
    try:
        return to_array(name, items, dtype)
    except RequestError:
        if dtype.kind == "f" or not _has_null(items):
            raise
    raise RequestError(
        f"input {name} has a null, which the datatype {datatype(dtype)} cannot hold; "
        "send an input with missing values as FP64"
    )


def _has_null(items: Any) -> bool:
    """Searches nested lists without recursion, because the request chooses their depth."""
    pending = list(items) if isinstance(items, list) else []
    while pending:
        item = pending.pop()
        if item is None:
            return True
        if isinstance(item, list):
            pending.extend(item)
    return False


def from_items(name: str, type_name: Any, shape: Any, items: Any) -> Array:
    dtype, count = _layout(name, type_name, shape)
    array = _to_text(name, items) if dtype.kind == "O" else _to_numbers(name, items, dtype)
    if array.size != count:
        raise RequestError(f"input {name} has {array.size} values, but its shape is {shape}")
    return array.reshape(shape)


def from_bytes(name: str, type_name: Any, shape: Any, data: memoryview) -> Array:
    dtype, count = _layout(name, type_name, shape)
    if dtype.kind != "O":
        if len(data) != count * dtype.itemsize:
            raise RequestError(
                f"input {name} has {len(data)} bytes, but {type_name} in the shape {shape} "
                f"needs {count * dtype.itemsize}"
            )
        # The copy is aligned and writable.
        return np.frombuffer(data, dtype).reshape(shape).copy()
    items: list[bytes] = []
    start = 0
    while start < len(data) and len(items) <= count:
        end = start + 4 + int.from_bytes(data[start : start + 4], "little")
        if end > len(data):
            raise RequestError(f"input {name} ends in the middle of a string")
        items.append(bytes(data[start + 4 : end]))
        start = end
    return from_items(name, type_name, shape, items)


def to_bytes(array: Array) -> bytes:
    if array.dtype in _NAMES and array.dtype.kind != "O":
        return array.tobytes()
    return b"".join(len(item).to_bytes(4, "little") + item for item in map(_encode, array.flat))


def _encode(item: Any) -> bytes:
    if isinstance(item, (dict, list)):
        return json_body.dump(item)
    return item if isinstance(item, bytes) else str(item).encode()
