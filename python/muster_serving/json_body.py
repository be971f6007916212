"""JSON in requests and answers."""

from __future__ import annotations

import base64
import json
from typing import Any

import numpy as np
import orjson

from .model import RequestError


def parse(body: bytes) -> dict[str, Any]:
    try:
        parsed = orjson.loads(body)
    except ValueError:
        # Clients write missing values as NaN, and some use UTF-16.
        try:
            parsed = json.loads(body)
        except (ValueError, RecursionError) as error:
            raise RequestError(f"the body is not JSON: {error}") from None
    if not isinstance(parsed, dict):
        raise RequestError("the body must be a JSON object")
    return parsed


def dump(value: Any) -> bytes:
    return orjson.dumps(value, default=_convert, option=orjson.OPT_SERIALIZE_NUMPY)


def _convert(value: Any) -> Any:
    if isinstance(value, (np.ndarray, np.generic)):
        return value.tolist()
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return {"b64": base64.b64encode(value).decode()}
    return str(value)
