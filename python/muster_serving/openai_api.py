"""The bodies of OpenAI's embeddings and completions, and of vLLM's and Cohere's reranking."""

from __future__ import annotations

import argparse
import base64
import os
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from . import json_body
from .api import Response
from .model import Array, RequestError

Body = dict[str, Any]
Routes = dict[str, Callable[[Body], Any]]

END_OF_STREAM = b"data: [DONE]\n\n"

_DEFAULT_MAX_TOKENS = 16
# Fields that only vLLM acts on, with the values that ask for nothing.
_UNSUPPORTED_FIELDS: dict[str, tuple[Any, ...]] = {
    "audio": (),
    "background": (False,),
    "best_of": (1,),
    "echo": (False,),
    "function_call": ("none",),
    "functions": ([],),
    "logprobs": (False,),
    "n": (1,),
    "presence_penalty": (0,),
    "previous_response_id": (),
    "response_format": ({"type": "text"},),
    "tool_choice": ("auto",),
    "top_logprobs": (0,),
}


class Result(NamedTuple):
    values: Array
    """A vector or a score for each row."""
    tokens: int


class Completion(NamedTuple):
    text: str
    prompt_tokens: int
    new_tokens: int
    is_finished: bool


def check_model(body: Body, names: Sequence[str]) -> str:
    """Returns the name by which the request calls the model."""
    name = body.get("model") or names[0]
    if name not in names:
        raise RequestError(f"the model does not exist; this service has {', '.join(names)}", 404)
    return str(name)


def refuse_unsupported(body: Body) -> None:
    """Refuses the fields that transformers would ignore, although they change the answer."""
    asked = dict(body)
    if not body.get("tools") and body.get("tool_choice") == "none":
        del asked["tool_choice"]
    if isinstance(body.get("text"), dict):
        asked["response_format"] = body["text"].get("format")

    for name, neutral in _UNSUPPORTED_FIELDS.items():
        if asked.get(name) is not None and asked[name] not in neutral:
            raise RequestError(
                f"this value of {name} needs vLLM, but the model runs in transformers"
            )


def _names(options: argparse.Namespace) -> list[str]:
    return [options.model_name, *options.served_model_name]


def _texts(body: Body, key: str) -> list[str]:
    given = body.get(key)
    texts = [given] if isinstance(given, str) else given
    if not isinstance(texts, list) or not texts or not all(isinstance(x, str) for x in texts):
        # A client's tokens are those of OpenAI's models.
        raise RequestError(f'"{key}" must be a text or a list of texts; tokens are not accepted')
    return texts


def _count(body: Body, key: str) -> int | None:
    value = body.get(key)
    if value is not None and (type(value) is not int or value < 1):
        raise RequestError(f'"{key}" must be a positive integer')
    return value


def _id() -> str:
    return os.urandom(16).hex()


def embedding_routes(
    options: argparse.Namespace, embed: Callable[[list[str], Mapping[str, Any]], Result]
) -> Routes:
    def answer(body: Body) -> Body:
        name = check_model(body, _names(options))
        encoding = body.get("encoding_format") or "float"
        if encoding not in ("float", "base64"):
            raise RequestError('"encoding_format" must be "float" or "base64"')
        dimensions = _count(body, "dimensions")

        vectors, tokens = embed(_texts(body, "input"), body)
        if dimensions and dimensions > vectors.shape[1]:
            raise RequestError(f'"dimensions" must be at most {vectors.shape[1]}')

        data = []
        for index, vector in enumerate(vectors[:, :dimensions]):
            encoded: Any = vector.tolist()
            if encoding == "base64":
                encoded = base64.b64encode(vector.astype("<f4").tobytes()).decode()
            data.append({"object": "embedding", "index": index, "embedding": encoded})
        usage = {"prompt_tokens": tokens, "total_tokens": tokens}
        return {"id": _id(), "object": "list", "model": name, "data": data, "usage": usage}

    return {"/v1/embeddings": answer}


def rerank_routes(
    options: argparse.Namespace,
    score: Callable[[Sequence[tuple[str, ...]], Mapping[str, Any]], Result],
) -> Routes:
    def answer(body: Body) -> Body:
        name = check_model(body, _names(options))
        query, documents = body.get("query"), body.get("documents")
        if not isinstance(query, str):
            raise RequestError('"query" must be a text')
        if isinstance(documents, list):
            documents = [item.get("text") if isinstance(item, dict) else item for item in documents]
        texts = _texts({"documents": documents}, "documents")
        # vLLM's clients send 0 for all.
        count = None if body.get("top_n") == 0 else _count(body, "top_n")

        scores, tokens = score([(query, text) for text in texts], body)
        results = []
        for index in np.argsort(-scores, kind="stable")[:count].tolist():
            result: Body = {"index": index, "relevance_score": float(scores[index])}
            if body.get("return_documents") is not False:
                result["document"] = {"text": texts[index]}
            results.append(result)
        usage = {"prompt_tokens": tokens, "total_tokens": tokens}
        return {"id": _id(), "model": name, "results": results, "usage": usage}

    return dict.fromkeys(("/v1/rerank", "/v2/rerank", "/rerank"), answer)


def completion_routes(
    options: argparse.Namespace, complete: Callable[[str, dict[str, Any]], Completion]
) -> Routes:
    def answer(body: Body) -> Any:
        name = check_model(body, _names(options))
        refuse_unsupported(body)
        stops = _texts(body, "stop") if body.get("stop") else []
        settings = _generation_settings(body)
        completions = [complete(prompt, dict(settings)) for prompt in _texts(body, "prompt")]

        choices = []
        for index, completion in enumerate(completions):
            text = completion.text
            ends = [text.index(stop) for stop in stops if stop in text]
            reason = "stop" if ends or completion.is_finished else "length"
            text = text[: min(ends, default=len(text))]
            choices.append(
                {"index": index, "text": text, "finish_reason": reason, "logprobs": None}
            )

        read = sum(completion.prompt_tokens for completion in completions)
        written = sum(completion.new_tokens for completion in completions)
        usage = {
            "prompt_tokens": read,
            "completion_tokens": written,
            "total_tokens": read + written,
        }
        result = {
            "id": _id(),
            "object": "text_completion",
            "created": int(time.time()),
            "model": name,
            "choices": choices,
            "usage": usage,
        }
        if not body.get("stream"):
            return result
        events = b"data: " + json_body.dump(result) + b"\n\n" + END_OF_STREAM
        return Response(200, events, ((b"content-type", b"text/event-stream"),))

    return {"/v1/completions": answer}


def _generation_settings(body: Body) -> dict[str, Any]:
    """Returns the arguments of `generate`, and the seed."""
    for name in ("frequency_penalty", "logit_bias", "suffix"):
        if body.get(name):
            raise RequestError(f"{name} is not supported for an encoder-decoder model")

    settings: dict[str, Any] = {"max_new_tokens": _count(body, "max_tokens") or _DEFAULT_MAX_TOKENS}
    if body.get("temperature") is not None:
        settings["do_sample"] = body["temperature"] > 0
    if body.get("temperature"):
        settings["temperature"] = float(body["temperature"])
    for name in ("top_p", "seed"):
        if body.get(name) is not None:
            settings[name] = body[name]
    return settings
