"""The paths of the V1 and V2 protocols."""

from __future__ import annotations

import re
import time
import traceback
import zlib
from collections.abc import Callable
from typing import Any, NamedTuple, TypeVar

from . import json_body, v1, v2
from .model import Model, Options, RequestError, Spec, Tensors, Values, summary

_T = TypeVar("_T")

SERVER = {"name": "muster", "version": "1", "extensions": ["binary_tensor_data"]}
_MODEL_PATH = re.compile(r"/(v[12])/models/([^/:]+)(?:/versions/([^/:]+))?(.*?)/?")
HEADER_LENGTH = b"inference-header-content-length"
_MAX_PRINTED_EXAMPLE_BYTES = 600


class Request(NamedTuple):
    method: bytes
    path: str
    headers: dict[bytes, bytes]
    """With names in lower case."""
    body: bytes


class Response(NamedTuple):
    status: int
    body: bytes
    headers: tuple[tuple[bytes, bytes], ...] = ((b"content-type", b"application/json"),)
    trailers: tuple[tuple[bytes, bytes], ...] = ()


def refusal(error: RequestError) -> Response:
    message = error.message.encode(errors="replace").decode()
    return Response(error.status, json_body.dump({"error": message}))


def guarded(work: Callable[[], _T]) -> _T:
    """Turns all errors into a `RequestError`.

    A model that has loaded fails for its input, whatever type of error its library raises.
    """
    try:
        return work()
    except RequestError:
        raise
    except RecursionError:
        raise RequestError("the request is nested too deeply") from None
    except Exception as error:
        if isinstance(error, MemoryError) or type(error).__name__ == "OutOfMemoryError":
            raise RequestError("the request needs too much memory", 413) from None
        if isinstance(error, OSError) or type(error).__name__ == "AcceleratorError":
            traceback.print_exc()
            raise RequestError(f"the model is not available: {summary(error)}", 503) from None
        raise RequestError(f"the model cannot use this input: {summary(error)}") from None


class Api:
    def __init__(self, name: str, model: Model, max_body_bytes: int) -> None:
        self.name = name
        self.model = model
        self.max_body_bytes = max_body_bytes
        self._predictions = 0
        self._seconds = 0.0

    def handle(self, request: Request) -> Response:
        try:
            answer = guarded(lambda: self._route(request))
        except RequestError as error:
            return refusal(error)
        return answer

    def too_large(self) -> RequestError:
        return RequestError(f"the body has more than {self.max_body_bytes} bytes", 413)

    def check_name(self, name: str, version: str | None = None) -> None:
        if name != self.name:
            raise RequestError(
                f"Model with name {name[:100]} does not exist. This service has {self.name}.", 404
            )
        if version and version != self.model.version:
            raise RequestError(
                f"{name} has no version {version[:100]}; this service has {self.model.version}", 404
            )

    def predict(self, values: Values, options: Options) -> Tensors:
        started = time.perf_counter()
        outputs = self.model.predict(values, options)
        self._count_prediction(started)
        if missing := [name for name in options.outputs if name not in outputs]:
            raise RequestError(f"the model has no output {missing[0]}, but {', '.join(outputs)}")
        return {name: outputs[name] for name in options.outputs} or outputs

    def _count_prediction(self, started: float) -> None:
        self._predictions += 1
        self._seconds += time.perf_counter() - started

    def decompress(self, data: bytes, encoding: bytes) -> bytes:
        if encoding == b"identity":
            return data
        if encoding not in (b"gzip", b"deflate"):
            raise RequestError("a body may only be compressed with gzip or deflate")
        try:
            data = zlib.decompressobj(32 + zlib.MAX_WBITS).decompress(data, self.max_body_bytes + 1)
        except zlib.error:
            raise RequestError("the body cannot be decompressed") from None
        if len(data) > self.max_body_bytes:
            raise self.too_large()
        return data

    def metadata(self) -> dict[str, Any]:
        return {
            "name": self.name,
            "versions": [self.model.version],
            "platform": self.model.platform,
            "inputs": [v2.describe(spec) for spec in self.model.inputs],
            "outputs": [v2.describe(spec) for spec in self.model.outputs],
        }

    def _route(self, request: Request) -> Response:
        path = request.path.partition("?")[0]
        if match := _MODEL_PATH.fullmatch(path):
            self.check_name(match[2], match[3])
            path = f"/{match[1]}/models/M{match[4]}"
        if path in ("/v1/models/M:predict", "/invocations"):
            return self._predict_v1(request)
        if path == "/v2/models/M/infer":
            return self._infer(request)
        if path == "/v1/models/M:explain":
            return self._explain(request)
        if route := self.model.routes.get(path.removeprefix("/openai")):
            return self._call_route(route, request)
        if path == "/metrics":
            return self._metrics()
        if (answer := self._describe(path)) is None:
            raise RequestError(
                f"there is no such path; POST to /v1/models/{self.name}:predict or "
                f"/v2/models/{self.name}/infer",
                404,
            )
        return Response(200, json_body.dump(answer))

    def _call_route(self, route: Callable[[dict[str, Any]], Any], request: Request) -> Response:
        """Returns errors in the form that OpenAI's clients read."""
        try:
            answer = guarded(lambda: route(json_body.parse(self._body(request))))
        except RequestError as error:
            kind = "invalid_request_error" if error.status < 500 else "server_error"
            message = error.message.encode(errors="replace").decode()
            body = {"error": {"message": message, "type": kind}}
            return Response(error.status, json_body.dump(body))
        return answer if isinstance(answer, Response) else Response(200, json_body.dump(answer))

    def _body(self, request: Request) -> bytes:
        if request.method != b"POST":
            raise RequestError("this path needs the method POST", 405)
        return self.decompress(request.body, request.headers.get(b"content-encoding", b"identity"))

    def _read_v1(self, request: Request) -> tuple[dict[str, Any], Values]:
        body = self._body(request)
        parsed = json_body.parse(body)
        return parsed, v1.read_inputs(parsed, b'"b64"' in body, self.model.takes_partial_rows)

    def _predict_v1(self, request: Request) -> Response:
        parsed, values = self._read_v1(request)
        outputs = self.predict(values, v1.read_options(parsed))
        is_columnar = "inputs" in parsed and self.model.platform == "tensorflow"

        tensors = []
        for name in self.model.side_outputs:
            array = outputs.pop(name)
            spec = Spec(name, array.dtype, array.shape)
            tensors.append({**v2.describe(spec), "data": array.ravel()})
        answer = v1.answer(outputs, is_columnar)
        if tensors:
            answer["outputs"] = tensors
        return Response(200, json_body.dump(answer))

    def _explain(self, request: Request) -> Response:
        return Response(200, json_body.dump(self.model.explain(self._read_v1(request)[1])))

    def _infer(self, request: Request) -> Response:
        inference = v2.read(self._body(request), request.headers.get(HEADER_LENGTH))
        outputs = self.predict(inference.inputs, inference.options)
        header, binary = v2.answer(self.name, inference, outputs)
        if not binary:
            return Response(200, header)
        headers = (
            (b"content-type", b"application/octet-stream"),
            (HEADER_LENGTH, b"%d" % len(header)),
        )
        return Response(200, b"".join([header, *binary]), headers)

    def _describe(self, path: str) -> Any:
        if path == "/v1/models/M/example":
            # `muster serve` prints it, or a command that downloads it.
            body = {"instances": self.model.example()}
            is_short = len(json_body.dump(body)) <= _MAX_PRINTED_EXAMPLE_BYTES
            return {
                "path": f"/v1/models/{self.name}:predict",
                "body": body if is_short else None,
                "chosen": self.model.chosen,
                "warnings": self.model.warnings,
            }
        if path == "/v1/models/M/example/body":
            return {"instances": self.model.example()}
        if path in ("/v2/models/M", "/v1/models/M/metadata"):
            return self.metadata()
        if self.model.routes and path in ("/v1/models", "/openai/v1/models"):
            return list_models([self.name])
        return health(self.name, path)

    def _metrics(self) -> Response:
        metric, label = "request_predict_seconds", f'{{model_name="{self.name}"}}'
        text = (
            f"# TYPE {metric} summary\n"
            f"{metric}_count{label} {self._predictions}\n{metric}_sum{label} {self._seconds}\n"
        )
        return Response(200, text.encode(), ((b"content-type", b"text/plain; version=0.0.4"),))


def list_models(names: list[str]) -> dict[str, Any]:
    """Returns the answer to /v1/models that both OpenAI's and KServe's clients read."""
    models = [{"id": name, "object": "model", "created": 0, "owned_by": ""} for name in names]
    return {"object": "list", "data": models, "models": names}


def health(name: str, path: str) -> Any:
    """Answers the paths that say that the model is there. In `path`, the model is called M."""
    answers = {
        "/": {"status": "alive"},
        "/health": {"status": "ok"},
        "/v1/models": {"models": [name]},
        "/v1/models/M": {"name": name, "ready": True},
        "/v2": SERVER,
        "/v2/health/live": {"live": True},
        "/v2/health/ready": {"ready": True},
        "/v2/models": {"models": [name]},
        "/v2/models/M/ready": {"name": name, "ready": True},
    }
    return answers.get(path)
