"""The bodies of OpenAI's embeddings and completions, and of vLLM's and Cohere's reranking."""

from __future__ import annotations

import argparse
import base64
import math
import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import numpy as np

from . import json_body
from .api import Response
from .model import Array, RequestError

Body = dict[str, Any]
Routes = dict[str, Callable[[Body], Any]]

END_OF_STREAM = b"data: [DONE]\n\n"

# The type and the range of each. The last three are vLLM's additions to OpenAI's API.
_SAMPLING_NUMBERS: dict[str, tuple[type, float, float]] = {
    "temperature": (float, 0, math.inf),
    "top_p": (float, 0, 1),
    "frequency_penalty": (float, -2, 2),
    "presence_penalty": (float, -2, 2),
    "top_k": (int, -1, math.inf),
    "min_p": (float, 0, 1),
    "repetition_penalty": (float, 0, math.inf),
}
SAMPLING_FIELDS = (*_SAMPLING_NUMBERS, "logit_bias")

_TOKEN_LIMITS = ("max_tokens", "max_completion_tokens", "max_output_tokens")
# What `torch.manual_seed` accepts.
_SEEDS = range(-(2**63), 2**64)
_DEFAULT_MAX_TOKENS = 16
# Fields that only vLLM acts on, with the values that ask for nothing.
_VLLM_FIELDS: dict[str, tuple[Any, ...]] = {
    "audio": (),
    "background": (False,),
    "best_of": (1,),
    "echo": (False,),
    "function_call": ("none",),
    "functions": ([],),
    "include": ([], ["reasoning.encrypted_content"]),
    "logprobs": (False,),
    "n": (1,),
    "previous_response_id": (),
    "response_format": ({"type": "text"},),
    "tool_choice": ("auto",),
    "top_logprobs": (0,),
}
# The same for the features of OpenAI's own service.
_HOSTED_FIELDS: dict[str, tuple[Any, ...]] = {
    "context_management": ([],),
    "conversation": (),
    "modalities": (["text"],),
    "moderation": (),
    "suffix": ("",),
    "web_search_options": (),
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


def reasoning_effort(body: Body) -> Any:
    """Reads the field of `chat/completions`, or its equivalent in `responses`."""
    reasoning = body.get("reasoning")
    return reasoning.get("effort") if isinstance(reasoning, dict) else body.get("reasoning_effort")


def verbosity(body: Body) -> Any:
    """Reads the field of `chat/completions`, or its equivalent in `responses`."""
    text = body.get("text")
    return text.get("verbosity") if isinstance(text, dict) else body.get("verbosity")


def refuse_unsupported(body: Body) -> None:
    """Refuses the fields that transformers would ignore, although they change the answer."""
    asked = dict(body)
    if not body.get("tools") and body.get("tool_choice") == "none":
        del asked["tool_choice"]
    if isinstance(body.get("text"), dict):
        asked["response_format"] = body["text"].get("format")

    problems = []
    for name, neutral in {**_VLLM_FIELDS, **_HOSTED_FIELDS}.items():
        if asked.get(name) is None or asked[name] in neutral:
            continue
        if name in _VLLM_FIELDS:
            problems.append(f"this value of {name} needs vLLM, but the model runs in transformers")
        else:
            problems.append(f"{name} is not supported; remove it")
    if problems:
        raise RequestError("; ".join(problems))


def sampling_settings(body: Body) -> dict[str, Any]:
    """Returns a request's `SAMPLING_FIELDS` as the settings for `penalties.with_processor`."""
    settings: dict[str, Any] = {}
    for name, (kind, low, high) in _SAMPLING_NUMBERS.items():
        value = body.get(name)
        if value is None:
            continue
        number = _number(name, value)
        if not low <= number <= high:
            raise RequestError(f'"{name}" must be between {low} and {high}')
        settings[name] = kind(number)

    # vLLM's clients send -1 for all tokens.
    if settings.get("top_k") == -1:
        settings["top_k"] = 0
    if settings.get("temperature") == 0:
        del settings["temperature"]
        settings["do_sample"] = False
    elif settings.get("top_p", 1) < 1 or any(map(settings.get, ("temperature", "top_k", "min_p"))):
        settings["do_sample"] = True

    if biases := body.get("logit_bias"):
        settings["sequence_bias"] = [
            [[int(token)], _number("logit_bias", bias)] for token, bias in biases.items()
        ]
    return settings


def range_problems(body: Body, vocabulary_size: int | None) -> list[str]:
    """Finds the values that `generate` would refuse only after a stream has begun."""
    problems = []
    for name in _TOKEN_LIMITS:
        if body.get(name) is not None and _number(name, body[name]) < 1:
            problems.append(f'"{name}" must be a positive integer')

    if (seed := body.get("seed")) is not None:
        _number("seed", seed)
        if int(seed) not in _SEEDS:
            problems.append(f'"seed" must be between {_SEEDS[0]} and {_SEEDS[-1]}')

    tokens = body.get("logit_bias") or ()
    if vocabulary_size and not all(0 <= int(token) < vocabulary_size for token in tokens):
        problems.append(f'the tokens of "logit_bias" must be between 0 and {vocabulary_size - 1}')
    return problems


def _number(name: str, value: Any) -> float:
    with suppress(TypeError, ValueError, OverflowError):
        if math.isfinite(float(value)):
            return float(value)
    raise RequestError(f'"{name}" must be a number')


def stop_sequences(body: Body) -> list[str]:
    return [stop for stop in _texts(body, "stop") if stop] if body.get("stop") else []


def find_stop(text: str, stops: list[str]) -> int | None:
    """Returns where the first stop sequence starts."""
    return min((text.index(stop) for stop in stops if stop in text), default=None)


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

        vectors = vectors[:, :dimensions]
        if dimensions and body.get("normalize_embeddings"):
            lengths = np.linalg.norm(vectors, axis=1, keepdims=True)
            vectors = vectors / np.where(lengths > 0, lengths, 1)

        data = []
        for index, vector in enumerate(vectors):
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
        stops = stop_sequences(body)
        limit = _count(body, "max_tokens") or _DEFAULT_MAX_TOKENS
        settings = {**sampling_settings(body), "max_new_tokens": limit, "seed": body.get("seed")}
        completions = [complete(prompt, dict(settings)) for prompt in _texts(body, "prompt")]

        choices = []
        for index, completion in enumerate(completions):
            end = find_stop(completion.text, stops)
            reason = "stop" if end is not None or completion.is_finished else "length"
            text = completion.text[:end]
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
