"""The gRPC service of the V2 protocol, `inference.GRPCInferenceService`."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

import numpy as np

from . import protobuf, tensors, v2
from .api import SERVER, Api, Request, Response, guarded
from .model import Array, Options, RequestError, Spec
from .protobuf import Message, field

_SERVICE = "/inference.GRPCInferenceService/"
_HEADERS = ((b"content-type", b"application/grpc"),)
_CODES = {400: 3, 404: 5, 413: 8, 500: 13, 501: 12, 503: 14, 504: 4}
"""The gRPC status for each HTTP status."""

# The fields of `InferTensorContents`.
_INTEGER_FIELDS = {"BOOL": 1, "INT64": 3, "UINT64": 5}
_FLOAT_FIELDS = {"FP32": 6, "FP64": 7}
_INT_FIELD, _UINT_FIELD, _BYTES_FIELD = 2, 4, 8


def is_grpc(request: Request) -> bool:
    return request.headers.get(b"content-type", b"").startswith(b"application/grpc")


def refusal(error: RequestError) -> Response:
    message = quote(error.message, safe=" ,:[]", errors="replace").strip().encode()
    status = ((b"grpc-status", b"%d" % _CODES[error.status]), (b"grpc-message", message))
    return Response(200, b"", _HEADERS + status)


def handle(api: Api, request: Request) -> Response:
    try:
        reply = guarded(lambda: _call(api, request))
    except RequestError as error:
        return refusal(error)
    body = b"\0" + len(reply).to_bytes(4, "big") + reply
    return Response(200, body, _HEADERS, ((b"grpc-status", b"0"),))


def _call(api: Api, request: Request) -> bytes:
    body, method = request.body, request.path.removeprefix(_SERVICE)
    if len(body) != 5 + int.from_bytes(body[1:5], "big"):
        raise RequestError("a call must have exactly one message")
    encoding = request.headers.get(b"grpc-encoding", b"") if body[0] else b"identity"
    message = Message(memoryview(api.decompress(body[5:], encoding)))
    if method in ("ServerLive", "ServerReady"):
        return protobuf.flag(1)
    if method == "ServerMetadata":
        extensions = b"".join(field(3, name) for name in SERVER["extensions"])
        return field(1, str(SERVER["name"])) + field(2, str(SERVER["version"])) + extensions
    if method not in ("ModelReady", "ModelMetadata", "ModelInfer"):
        raise RequestError(f"{request.path[:100]} is not implemented", 501)
    api.check_name(message.text(1), message.text(2))
    if method == "ModelReady":
        return protobuf.flag(1)
    if method == "ModelInfer":
        return _infer(api, message)
    metadata = api.metadata()
    parts = [field(1, api.name), field(2, api.model.version), field(3, metadata["platform"])]
    parts += [field(4, _tensor_head(tensor)) for tensor in metadata["inputs"]]
    parts += [field(5, _tensor_head(tensor)) for tensor in metadata["outputs"]]
    return b"".join(parts)


def _tensor_head(tensor: dict[str, Any]) -> bytes:
    shape = protobuf.integers(3, tensor["shape"])
    return field(1, tensor["name"]) + field(2, tensor["datatype"]) + shape


def _infer(api: Api, request: Message) -> bytes:
    given, raw = [Message(data) for data in request.all(5)], request.all(7)
    if not given or len(raw) not in (0, len(given)):
        raise RequestError("the request needs inputs, with raw_input_contents for all or for none")
    inputs = {
        tensor.text(1): _read_tensor(tensor, raw[index] if raw else None)
        for index, tensor in enumerate(given)
    }
    if len(inputs) < len(given):
        raise RequestError("an input is given twice")
    wanted = [Message(data).text(1) for data in request.all(6)]
    entries = [Message(data) for data in request.all(4)]
    parameters = {entry.text(1): _read_parameter(Message(entry.joined(2))) for entry in entries}
    parts = [field(1, api.name), field(3, request.text(3))]
    for name, array in api.predict(inputs, Options(wanted, parameters=parameters)).items():
        parts.append(field(5, _tensor_head(v2.describe(Spec(name, array.dtype, array.shape)))))
        parts.append(field(6, tensors.to_bytes(array)))
    return b"".join(parts)


def _read_parameter(parameter: Message) -> Any:
    """Reads an `InferParameter`, which has one of five fields."""
    if flags := parameter.integers(1):
        return bool(flags[-1])
    if numbers := parameter.integers(2) or parameter.integers(5, signed=False):
        return numbers[-1]
    if doubles := parameter.all(4):
        return float(np.frombuffer(doubles[-1], "<f8")[0])
    return parameter.text(3)


def _read_tensor(tensor: Message, raw: memoryview | None) -> Array:
    name, kind, shape = tensor.text(1), tensor.text(2), tensor.integers(3)
    if raw is not None:
        return tensors.from_bytes(name, kind, shape, raw)
    contents = Message(tensor.joined(5))
    if kind in _FLOAT_FIELDS:
        return tensors.from_bytes(name, kind, shape, contents.joined(_FLOAT_FIELDS[kind]))
    if kind == "BYTES":
        items = np.array([bytes(item) for item in contents.all(_BYTES_FIELD)], dtype=object)
        return tensors.from_items(name, kind, shape, items)
    is_unsigned = kind.startswith("U")
    number = _INTEGER_FIELDS.get(kind, _UINT_FIELD if is_unsigned else _INT_FIELD)
    return tensors.from_items(name, kind, shape, contents.integers(number, not is_unsigned))
