"""Translates between OpenAI's API and `transformers serve`, whose fields differ in meaning."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any

from . import json_body, openai_api
from .model import RequestError
from .openai_api import Body

RESPONSES_PATH = "/v1/responses"
# A model may refuse these like the fields of a request.
MEDIA = "content other than text"
SAMPLING = "sampling (temperature, top_p or top_k)"
NO_REASONING = 'the reasoning effort "none"'
OTHER_EFFORT = 'a reasoning effort other than "medium"'

_TEXT_PARTS = ("text", "input_text", "output_text", "reasoning_text", "refusal")
# The token limit of `responses`, unless the request sets one or the model has a higher one.
_MIN_DEFAULT_TOKENS = 1024
_DATA = b"data: "
_END_OF_EVENT = b"\n\n"


def translate_request(
    request: Body,
    path: str,
    refused: Mapping[str, str],
    vocabulary_size: int | None = None,
    model_limit: int | None = None,
) -> Body:
    """Returns the body for the server. `refused` has a reason for each field it would drop."""
    openai_api.refuse_unsupported(request)
    sampling = openai_api.sampling_settings(request)
    has_media = any(kind not in _TEXT_PARTS for kind in _part_types(request))
    asked = {**request, MEDIA: has_media, SAMPLING: sampling.get("do_sample")}
    asked[NO_REASONING] = openai_api.reasoning_effort(request) == "none"
    asked[OTHER_EFFORT] = _asks_for_other_effort(request)

    problems = [
        f"{name} is not supported: {why}" for name, why in refused.items() if asked.get(name)
    ]
    problems += openai_api.range_problems(request, vocabulary_size)
    tools = request.get("tools") or ()
    if any(tool.get("type", "function") != "function" for tool in tools):
        problems.append('tools must have the type "function"')
    if tools and request.get("parallel_tool_calls") is False and path == RESPONSES_PATH:
        problems.append("parallel_tool_calls can be turned off only for chat/completions")
    if request.get("prompt") and path == RESPONSES_PATH:
        problems.append("a stored prompt is not supported; send its text as the input")
    settings = json.loads(request.get("generation_config") or "{}")
    if "custom_generate" in settings:
        problems.append("generation_config must not have custom_generate, which loads code")
    if problems:
        raise RequestError("; ".join(problems))

    # The server would take a frequency_penalty for a repetition penalty.
    translated = (*openai_api.SAMPLING_FIELDS, "stop")
    body = {name: value for name, value in request.items() if name not in translated}
    if stops := openai_api.stop_sequences(request):
        body["stop"] = stops

    if path == RESPONSES_PATH:
        # The server does not report its limit, which is needed to recognize a cut answer.
        requested = request.get("max_output_tokens") or settings.get("max_new_tokens")
        body["max_output_tokens"] = int(requested or max(model_limit or 0, _MIN_DEFAULT_TOKENS))

    body["generation_config"] = json.dumps({**settings, **sampling})
    return body


def request_warnings(request: Body) -> Iterator[str]:
    """Names the fields without effect that are not refused."""
    if _asks_for_other_effort(request):
        yield '"reasoning_effort" has no effect, because the model has no such setting'
    if openai_api.verbosity(request) not in (None, "medium"):
        yield '"verbosity" has no effect, because the model has no such setting'

    if any(tool.get("function", tool).get("strict") for tool in request.get("tools") or ()):
        yield '"strict" is not enforced, so validate the arguments of tool calls in the client'

    reasoning = request.get("reasoning")
    if isinstance(reasoning, dict) and reasoning.get("summary"):
        yield '"reasoning.summary" has no effect; read the content of the reasoning item instead'


def _asks_for_other_effort(request: Body) -> bool:
    return openai_api.reasoning_effort(request) not in (None, "none", "medium")


def _part_types(request: Body) -> Iterator[str]:
    items = request.get("messages") or request.get("input")
    for item in items if isinstance(items, list) else ():
        if isinstance(item.get("content"), list):
            yield from (part["type"] for part in item["content"])


class StopFilter:
    """Ends a text before its first stop sequence, which may be spread over several pieces."""

    def __init__(self, stops: list[str]) -> None:
        self._stops = stops
        self._held = ""
        self.has_stopped = False

    def feed(self, piece: str, is_last: bool) -> str:
        """Returns the text that can no longer become part of a stop sequence."""
        if self.has_stopped:
            return ""
        text = self._held + piece
        if (end := openai_api.find_stop(text, self._stops)) is not None:
            self.has_stopped = True
            return text[:end]

        end = len(text)
        if not is_last:
            end = next((start for start in range(end) if self._begins_stop(text[start:])), end)
        self._held = text[end:]
        return text[:end]

    def _begins_stop(self, text: str) -> bool:
        return any(stop.startswith(text) for stop in self._stops)


class AnswerTranslator:
    """Corrects the body of one answer while it is being sent."""

    def __init__(self, request: Body, path: str) -> None:
        """`request` is the result of `translate_request`."""
        self._filter = StopFilter(openai_api.stop_sequences(request))
        self._allows_one_call = request.get("parallel_tool_calls") is False
        self._is_responses_api = path == RESPONSES_PATH
        self._token_limit = request.get("max_output_tokens")
        self._unread = b""

    def feed_json(self, data: bytes, is_last: bool) -> bytes:
        self._unread += data
        return self._translate(self._unread) if is_last else b""

    def feed_events(self, data: bytes, is_last: bool) -> bytes:
        *events, self._unread = (self._unread + data).split(_END_OF_EVENT)
        translated = b""
        for event in events:
            if event + _END_OF_EVENT == openai_api.END_OF_STREAM:
                continue
            if event.startswith(_DATA):
                event = _DATA + self._translate(event.removeprefix(_DATA))
            translated += event + _END_OF_EVENT
        if is_last and not self._is_responses_api:
            translated += openai_api.END_OF_STREAM
        return translated

    def _translate(self, data: bytes) -> bytes:
        answer = json.loads(data)
        if "detail" in answer:
            answer["error"] = {"message": str(answer["detail"]), "type": "invalid_request_error"}
        elif isinstance(answer.get("error"), str):
            answer["error"] = {"message": answer["error"], "type": "server_error"}

        for choice in answer.get("choices", ()):
            self._translate_choice(choice)
        if self._is_responses_api:
            self._mark_if_incomplete(answer)
        return json_body.dump(answer)

    def _mark_if_incomplete(self, answer: Body) -> None:
        """The server reports a response as completed even if the token limit has cut it."""
        response = answer.get("response", answer)
        if response.get("status") != "completed":
            return
        if response["usage"]["output_tokens"] < self._token_limit:
            return

        response.update(status="incomplete", incomplete_details={"reason": "max_output_tokens"})
        if response["output"]:
            response["output"][-1]["status"] = "incomplete"
        if response is not answer:
            answer["type"] = "response.incomplete"

    def _translate_choice(self, choice: dict[str, Any]) -> None:
        message = choice.get("message", choice.get("delta", choice))
        key = "text" if message is choice else "content"
        reason = choice.get("finish_reason")
        text = self._filter.feed(message.get(key) or "", is_last=reason is not None)
        if text or message.get(key):
            message[key] = text
        if reason == "length" and self._filter.has_stopped:
            choice["finish_reason"] = "stop"

        if self._allows_one_call and (calls := message.get("tool_calls")):
            message["tool_calls"] = [call for call in calls[:1] if not call.get("index")]
