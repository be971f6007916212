"""Runs the OpenAI-compatible server of transformers or vLLM, behind KServe's paths."""

from __future__ import annotations

import argparse
import inspect
import json
import os
import sys
import traceback
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from . import json_body
from .api import health
from .listener import socket_path
from .model import RequestError, summary

_Message = dict[str, Any]
_Receive = Callable[[], Awaitable[_Message]]
_Send = Callable[[_Message], Awaitable[None]]

_SETTINGS_VARIABLE = "MODEL_SERVER_SETTINGS"
"""vLLM creates the adapter itself, without arguments."""
# The servers have other paths, through which a client could unload the model.
_CALLS = ("chat/completions", "completions", "responses", "embeddings")
_KSERVE_OPTIONS = ("task", "grpc-port", "enable-grpc", "workers", "disable-log-requests")
_INPUT_ERRORS = (AttributeError, LookupError, TypeError, ValueError)
_IDLE_SECONDS = 600


def serve(options: argparse.Namespace, rest: list[str]) -> None:
    name, folder, path = options.model_name, str(options.model_dir), socket_path()
    settings = {"name": name, "folder": folder, "max_body_bytes": options.max_body_bytes}
    os.environ[_SETTINGS_VARIABLE] = json.dumps(settings)
    address = ["--host", "127.0.0.1", "--port", str(options.http_port)]
    if options.format == "vllm":
        os.environ.setdefault("VLLM_HTTP_TIMEOUT_KEEP_ALIVE", str(_IDLE_SECONDS))
        import torch
        from vllm.entrypoints.cli.main import main

        sys.argv = ["vllm", "serve", folder, *(["--uds", path] if path else address)]
        sys.argv += ["--tensor-parallel-size", str(max(torch.cuda.device_count(), 1))]
        sys.argv += ["--middleware", f"{__name__}.Adapter"]
        sys.argv += _translate(rest, lambda option: option not in _KSERVE_OPTIONS)
        main()
    else:
        _serve_transformers([folder, *address], rest, path)


def _translate(words: list[str], is_known: Callable[[str], bool]) -> list[str]:
    """Respells the options of KServe's server, and drops those that this server lacks."""
    kept, keeps = [], True
    for word in words:
        if word.startswith("--"):
            option, equals, value = word[2:].partition("=")
            option = option.replace("_", "-").replace("max-length", "max-model-len")
            word, keeps = f"--{option}{equals}{value}", is_known(option)
            if not keeps:
                print(f"warning: --{option} has no effect on this server", file=sys.stderr)
        if keeps:
            kept.append(word)
    return kept


def _serve_transformers(arguments: list[str], rest: list[str], path: str | None) -> None:
    import uvicorn
    from transformers.cli.serve import Serve
    from transformers.cli.transformers import main

    configure = uvicorn.Config.__init__

    # The command has options neither for a Unix socket nor for a middleware.
    def configure_adapted(config: Any, app: Any, **settings: Any) -> None:
        settings.update(uds=path, access_log=False, timeout_keep_alive=_IDLE_SECONDS)
        configure(config, Adapter(app), **settings)

    uvicorn.Config.__init__ = configure_adapted
    known = [name.replace("_", "-") for name in inspect.signature(Serve).parameters]
    rest = _translate(rest, lambda option: option.removeprefix("no-") in known)
    sys.argv = ["transformers", "serve", *arguments, *rest]
    main()


class Adapter:
    """ASGI middleware that gives the model its service's name, and checks requests."""

    def __init__(self, app: Callable[[_Message, _Receive, _Send], Awaitable[None]]) -> None:
        settings = json.loads(os.environ[_SETTINGS_VARIABLE])
        self._app = app
        self._name: str = settings["name"]
        self._folder: str = settings["folder"]
        self._max_body_bytes: int = settings["max_body_bytes"]

    async def __call__(self, scope: _Message, receive: _Receive, send: _Send) -> None:
        if scope["type"] == "lifespan":
            return await self._app(scope, receive, send)
        if scope["type"] != "http":
            return None
        path = scope["path"].removeprefix("/openai")
        try:
            if path.removeprefix("/v1/") in _CALLS and scope["method"] == "POST":
                body = await self._read(receive)
                await self._forward({**scope, "path": path}, body, receive, send)
            elif path == "/metrics":
                await self._app(scope, receive, send)
            else:
                await _answer(send, 200, self._describe(path))
        except RequestError as error:
            details = {"message": error.message, "type": "invalid_request_error"}
            await _answer(send, error.status, {"error": details})

    def _describe(self, path: str) -> Any:
        name = self._name
        if path == "/v1/models":
            model = {"id": name, "object": "model", "created": 0, "owned_by": ""}
            return {"object": "list", "data": [model], "models": [name]}
        if path == f"/v1/models/{name}/example":
            body: _Message = {"model": name, "max_tokens": 32}
            if not _has_chat_template(Path(self._folder)):
                return {"path": "/openai/v1/completions", "body": {**body, "prompt": "Hello"}}
            body["messages"] = [{"role": "user", "content": "Hello"}]
            return {"path": "/openai/v1/chat/completions", "body": body}
        if (answer := health(name, path.replace(f"/models/{name}", "/models/M"))) is None:
            raise RequestError("there is no such path; POST to /openai/v1/chat/completions", 404)
        return answer

    async def _read(self, receive: _Receive) -> bytes:
        body, has_more = bytearray(), True
        while has_more:
            message = await receive()
            body += message.get("body", b"")
            has_more = message.get("more_body", False)
            if len(body) > self._max_body_bytes:
                raise RequestError(f"the body has more than {self._max_body_bytes} bytes", 413)
        request = json_body.parse(bytes(body))
        if request.get("model", self._name) != self._name:
            raise RequestError(f"the model does not exist; this service has {self._name}", 404)
        return json.dumps({**request, "model": self._folder}).encode()

    async def _forward(self, scope: _Message, body: bytes, receive: _Receive, send: _Send) -> None:
        unread = [{"type": "http.request", "body": body}]
        status = 0

        async def receive_changed() -> _Message:
            return unread.pop() if unread else await receive()

        async def send_changed(message: _Message) -> None:
            nonlocal status
            if message["type"] == "http.response.start":
                status = message["status"]
                headers = [pair for pair in message["headers"] if pair[0] != b"content-length"]
                message = {
                    **message,
                    "status": 400 if status == 422 else status,
                    "headers": headers,
                }
            elif data := message.get("body"):
                for folder in (f"{self._folder}@main", self._folder):
                    data = data.replace(folder.encode(), self._name.encode())
                message = {**message, "body": data}
            # The exception that follows says whose fault it is.
            if status != 500:
                await send(message)

        # curl's default type would be refused.
        scope["headers"] = [(b"content-type", b"application/json")]
        try:
            await self._app(scope, receive_changed, send_changed)
        except Exception as error:
            if status not in (0, 500):
                raise
            if isinstance(error, _INPUT_ERRORS) or type(error).__module__.startswith("jinja2"):
                raise RequestError(f"the model cannot use this input: {summary(error)}") from None
            traceback.print_exc()
            status = 500
        if status == 500:
            raise RequestError("the model has failed; the replica's log says why", 500)


def _has_chat_template(folder: Path) -> bool:
    settings = folder / "tokenizer_config.json"
    is_in_settings = settings.exists() and b'"chat_template"' in settings.read_bytes()
    return is_in_settings or any(folder.glob("chat_template.*"))


async def _answer(send: _Send, status: int, value: Any) -> None:
    headers = [(b"content-type", b"application/json")]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": json_body.dump(value)})
