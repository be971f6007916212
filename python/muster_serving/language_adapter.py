"""ASGI middleware that adds KServe's paths to the servers of transformers and vLLM."""

from __future__ import annotations

import functools
import json
import os
import sys
import traceback
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple

from . import json_body, openai_api
from .api import guarded, health, list_models
from .model import RequestError, summary
from .transformers_serve import AnswerTranslator, request_warnings, translate_request

_Message = dict[str, Any]
_Receive = Callable[[], Awaitable[_Message]]
_Send = Callable[[_Message], Awaitable[None]]

SETTINGS_VARIABLE = "MODEL_SERVER_SETTINGS"
"""vLLM creates the adapter itself, without arguments."""

_INPUT_ERRORS = (AttributeError, LookupError, TypeError, ValueError)
_JSON_TYPE = (b"content-type", b"application/json")


class Settings(NamedTuple):
    service: str
    names: list[str]
    folder: str
    has_adapter: bool
    max_body_bytes: int
    example: dict[str, Any]
    refused: Mapping[str, str] = {}
    """The fields that this model cannot obey, each with its reason."""
    vocabulary_size: int | None = None
    max_new_tokens: int | None = None


class _Adapter:
    # The servers have other paths, through which a client could unload the model.
    _calls: tuple[str, ...] = ("/v1/chat/completions", "/v1/completions", "/v1/responses")
    _queries: tuple[str, ...] = ("/health", "/metrics")

    def __init__(self, app: Callable[[_Message, _Receive, _Send], Awaitable[None]]) -> None:
        self._app = app
        self._settings = Settings(**json.loads(os.environ[SETTINGS_VARIABLE]))

    async def __call__(self, scope: _Message, receive: _Receive, send: _Send) -> None:
        if scope["type"] == "lifespan":
            return await self._app(scope, receive, send)
        if scope["type"] != "http":
            return None

        path = scope["path"].removeprefix("/openai")
        scope = {**scope, "path": path, "raw_path": path.encode()}
        try:
            if path in self._calls and scope["method"] == "POST":
                await self._forward(scope, await self._read(receive), receive, send)
            elif path in self._queries:
                await self._app(scope, receive, send)
            else:
                await _answer(send, 200, self._describe(path))
        except RequestError as error:
            details = {"message": error.message, "type": "invalid_request_error"}
            await _answer(send, error.status, {"error": details})

    async def _forward(self, scope: _Message, body: bytes, receive: _Receive, send: _Send) -> None:
        raise NotImplementedError

    def _describe(self, path: str) -> Any:
        service = self._settings.service
        if path == "/v1/models":
            return list_models(self._settings.names)
        if path == f"/v1/models/{service}/example":
            return self._settings.example

        for name in (service, *self._settings.names):
            if answer := health(name, path.replace(f"/models/{name}", "/models/M")):
                return answer
        raise RequestError(f"there is no such path; POST to {self._settings.example['path']}", 404)

    async def _read(self, receive: _Receive) -> bytes:
        limit = self._settings.max_body_bytes
        body, has_more = bytearray(), True
        while has_more:
            message = await receive()
            body += message.get("body", b"")
            has_more = message.get("more_body", False)
            if len(body) > limit:
                raise RequestError(f"the body has more than {limit} bytes", 413)
        return bytes(body)


class VllmAdapter(_Adapter):
    """Passes on requests and answers as they are."""

    _calls = (
        *_Adapter._calls,
        "/classify",
        "/detokenize",
        "/pooling",
        "/rerank",
        "/score",
        "/tokenize",
        "/v1/audio/transcriptions",
        "/v1/audio/translations",
        "/v1/embeddings",
        "/v1/messages",
        "/v1/messages/count_tokens",
        "/v1/rerank",
        "/v1/score",
        "/v2/embed",
        "/v2/rerank",
    )
    _queries = (*_Adapter._queries, "/version")

    async def _forward(self, scope: _Message, body: bytes, receive: _Receive, send: _Send) -> None:
        if not dict(scope["headers"]).get(b"content-type", b"").startswith(b"multipart/"):
            # curl's default type would be refused.
            others = [pair for pair in scope["headers"] if pair[0] != b"content-type"]
            scope["headers"] = [*others, _JSON_TYPE]

            # vLLM would answer with the base model.
            if self._settings.has_adapter and not json_body.parse(body).get("model"):
                raise RequestError(f'the body must have "model": "{self._settings.names[0]}"')
        await self._app(scope, _replay(body, receive), send)


class TransformersAdapter(_Adapter):
    """Translates requests and answers. The server knows the model only by its folder."""

    async def _forward(self, scope: _Message, body: bytes, receive: _Receive, send: _Send) -> None:
        request = json_body.parse(body)
        name = openai_api.check_model(request, self._settings.names)
        path = scope["path"]
        refused = self._settings.refused
        vocabulary_size = self._settings.vocabulary_size
        model_limit = self._settings.max_new_tokens
        translated = guarded(
            lambda: translate_request(request, path, refused, vocabulary_size, model_limit)
        )
        answer = guarded(lambda: AnswerTranslator(translated, path))
        for warning in guarded(lambda: list(request_warnings(request))):
            _warn_once(warning)

        folder = self._settings.folder
        body = json.dumps({**translated, "model": folder}).encode()
        scope["headers"] = [_JSON_TYPE]
        status = 0
        is_stream = False

        async def send_changed(message: _Message) -> None:
            nonlocal status, is_stream
            if message["type"] == "http.response.start":
                status = message["status"]
                headers = [pair for pair in message["headers"] if pair[0] != b"content-length"]
                is_stream = b"event-stream" in dict(headers).get(b"content-type", b"")
                message = {
                    **message,
                    "status": 400 if status == 422 else status,
                    "headers": headers,
                }
            elif status != 500:
                feed = answer.feed_events if is_stream else answer.feed_json
                data = feed(message.get("body", b""), not message.get("more_body"))
                for own_name in (f"{folder}@main", folder):
                    data = data.replace(own_name.encode(), name.encode())
                message = {**message, "body": data}
            # The exception that follows says whose fault it is.
            if status != 500:
                await send(message)

        try:
            await self._app(scope, _replay(body, receive), send_changed)
        except Exception as error:
            if status not in (0, 500):
                raise
            if isinstance(error, _INPUT_ERRORS) or type(error).__module__.startswith("jinja2"):
                raise RequestError(f"the model cannot use this input: {summary(error)}") from None
            traceback.print_exc()
            status = 500
        if status == 500:
            raise RequestError("the model has failed; the replica's log says why", 500)


@functools.cache
def _warn_once(warning: str) -> None:
    print(f"warning: {warning}", file=sys.stderr)


def _replay(body: bytes, receive: _Receive) -> _Receive:
    unread = [{"type": "http.request", "body": body}]

    async def receive_again() -> _Message:
        return unread.pop() if unread else await receive()

    return receive_again


async def _answer(send: _Send, status: int, value: Any) -> None:
    await send({"type": "http.response.start", "status": status, "headers": [_JSON_TYPE]})
    await send({"type": "http.response.body", "body": json_body.dump(value)})
