"""The command line of vLLM, and the middleware in front of it."""

import asyncio
import json
import shlex
from types import SimpleNamespace
from typing import Any

import pytest

from muster_serving import language, language_adapter, openai_api, penalties, vllm_command
from muster_serving.arguments import split
from muster_serving.model import RequestError
from muster_serving.transformers_folder import Folder
from muster_serving.transformers_serve import (
    AnswerTranslator,
    StopFilter,
    request_warnings,
    translate_request,
)


def command(folder, arguments, gpus=1, base=None):
    given = split(shlex.split(arguments))
    return vllm_command.build("chat", Folder(folder, base, False), given, gpus)


def test_vllm_keeps_to_its_fraction_of_a_gpu_unless_the_user_sets_a_limit(tmp_path, monkeypatch):
    monkeypatch.setenv("MUSTER_GPU_FRACTION", "0.5")
    added = "--gpu-memory-utilization=0.5"
    assert added in command(tmp_path, "").words
    for own in ("--gpu_memory_utilization 0.4", "--device-memory-utilization=0.4"):
        assert added not in command(tmp_path, own).words


def test_vllm_gets_the_name_of_the_service_and_all_gpus(tmp_path):
    built = command(tmp_path, "", gpus=4)
    assert built.words == [str(tmp_path), "--tensor-parallel-size=4", "--served-model-name", "chat"]
    assert built.names == ["chat"]


def test_the_users_arguments_reach_vllm_unchanged(tmp_path):
    arguments = (
        "--served-model-name a b -tp 2 --hf_overrides.rope_theta=1 --max-model-len -1 "
        """--lora-modules sql=/mnt/models/sql '{"name": "poems", "path": "/p"}'"""
    )
    built = command(tmp_path, arguments, gpus=4)
    assert built.words[1:] == shlex.split(arguments)
    assert built.names == ["a", "b", "sql", "poems"]


@pytest.mark.parametrize(
    ("arguments", "size"),
    [("--pipeline-parallel-size=2", 4), ("-dp 2 --pipeline_parallel_size 2", 2), ("-dp 16", 1)],
)
def test_tensor_parallelism_takes_the_gpus_that_other_parallelism_leaves(tmp_path, arguments, size):
    assert f"--tensor-parallel-size={size}" in command(tmp_path, arguments, gpus=8).words


def test_the_options_of_kserve_are_translated_or_dropped(tmp_path):
    built = command(tmp_path, "--workers 2 -tp 1 --max_length=64 --task text_embedding")
    translated = ["-tp", "1", "--max-model-len", "64", "--runner=pooling", "--convert=embed"]
    assert built.words[1:7] == translated
    assert built.ignored == ["--workers"]
    assert built.is_pooling


def test_an_adapter_gets_the_name_of_the_service(tmp_path):
    own, base = tmp_path / "adapter", tmp_path / "base"
    own.mkdir()
    base.mkdir()
    (own / "adapter_config.json").write_text('{"peft_type": "LORA", "r": 24}')

    built = command(own, "--lora-modules sql=/sql", base=base)
    module = json.dumps({"name": "chat", "path": str(own)})
    assert built.words[0] == str(base)
    assert built.words[-5:] == [
        "--lora-modules",
        module,
        "sql=/sql",
        "--enable-lora",
        "--max-lora-rank=32",
    ]
    assert built.names == ["chat", "chat-base", "sql"]


def test_other_servers_refuse_the_options_of_vllm():
    language.refuse_vllm_options(["--workers", "2"])
    with pytest.raises(ValueError, match="needs vLLM"):
        language.refuse_vllm_options(["--hf_overrides.rope_theta=1"])


def call_vllm(monkeypatch, path, body, has_adapter=False):
    """Returns the status, and what has reached the server."""
    example = {"path": "/openai/v1/completions"}
    settings = language_adapter.Settings("chat", ["chat"], "/m", has_adapter, 100, example)
    monkeypatch.setenv(language_adapter.SETTINGS_VARIABLE, json.dumps(settings._asdict()))
    seen, sent = [], []

    async def server(scope, receive, send):
        seen.append((scope["path"], dict(scope["headers"])[b"x-id"], (await receive())["body"]))
        await send({"type": "http.response.start", "status": 200})

    async def receive():
        return {"body": body}

    async def send(message):
        sent.append(message)

    scope = {"type": "http", "method": "POST", "path": path, "headers": [(b"x-id", b"7")]}
    asyncio.run(language_adapter.VllmAdapter(server)(scope, receive, send))
    return sent[0]["status"], seen


def test_bodies_and_headers_reach_vllm_unchanged(monkeypatch):
    body = b'{"model":  "sql", "n": 2}'
    assert call_vllm(monkeypatch, "/openai/v1/rerank", body) == (200, [("/v1/rerank", b"7", body)])


def test_requests_that_would_harm_or_bypass_the_model_do_not_reach_vllm(monkeypatch):
    assert call_vllm(monkeypatch, "/v1/unload_lora_adapter", b"{}") == (404, [])
    assert call_vllm(monkeypatch, "/v1/completions", b" " * 101) == (413, [])
    assert call_vllm(monkeypatch, "/v1/completions", b"{}", has_adapter=True) == (400, [])


def test_fields_that_transformers_would_ignore_are_refused_unless_they_ask_for_nothing():
    openai_api.refuse_unsupported({"n": 1, "tool_choice": "none", "presence_penalty": 0.0})
    for body in (
        {"n": 2},
        {"response_format": {"type": "json_object"}},
        {"text": {"format": {"type": "json_schema"}}},
        {"tools": [{}], "tool_choice": "required"},
    ):
        with pytest.raises(RequestError, match="needs vLLM"):
            openai_api.refuse_unsupported(body)


def test_penalties_reach_generate_as_a_processor() -> None:
    def arguments(request: openai_api.Body) -> dict[str, Any]:
        body = translate_request(request, "/v1/completions", {})
        assert body.keys() == {"generation_config"}
        return penalties.with_processor(json.loads(body["generation_config"]))

    assert arguments({"frequency_penalty": 0, "presence_penalty": None}) == {}
    for name in penalties.FIELDS:
        assert arguments({name: -0.5}).keys() == {"logits_processor"}
        with pytest.raises(RequestError, match=name):
            arguments({name: 2.5})


def test_a_request_cannot_name_code_for_its_generation():
    with pytest.raises(RequestError, match="custom_generate"):
        translate_request({"generation_config": '{"custom_generate": "a"}'}, "/v1/completions", {})


def test_a_reasoning_effort_is_refused_only_if_it_would_change_the_answer():
    def translate(template, body):
        folder = SimpleNamespace(has=lambda name: False)
        refused = language._refused_fields(folder, SimpleNamespace(chat_template=template), False)
        return translate_request(body, "/v1/responses", refused)

    added = {"generation_config": "{}", "max_output_tokens": 1024}
    levels = "Reasoning: {{ reasoning_effort }}"
    for template, effort in (
        ("plain", "none"),
        ("plain", "high"),
        ("<think>", "low"),
        ("<think>", None),
        (levels, "medium"),
    ):
        for body in ({"reasoning_effort": effort}, {"reasoning": {"effort": effort}}):
            assert translate(template, body) == {**body, **added}
    for template, effort in ((levels, "high"), (levels, "none"), ("<think>", "none")):
        with pytest.raises(RequestError, match="effort"):
            translate(template, {"reasoning": {"effort": effort}})


@pytest.mark.parametrize(
    ("text", "expected"),
    [("a gy gym b", "a gy "), ("gym", ""), ("aaab gym", "a"), ("a gy", "a gy")],
)
def test_a_text_ends_before_its_stop_sequence_however_it_is_split(text, expected):
    for size in range(1, len(text) + 1):
        stops = StopFilter(["gym", "aab"])
        pieces = [stops.feed(text[at : at + size], False) for at in range(0, len(text), size)]
        assert "".join(pieces) + stops.feed("", True) == expected


def test_only_the_first_tool_call_is_kept_if_parallel_calls_are_off():
    def kept(key, calls):
        translator = AnswerTranslator({"parallel_tool_calls": False}, "/v1/chat/completions")
        answer = json.dumps({"choices": [{key: {"tool_calls": calls}}]}).encode()
        return json.loads(translator.feed_json(answer, True))["choices"][0][key]["tool_calls"]

    assert kept("message", [{"id": "a"}, {"id": "b"}]) == [{"id": "a"}]
    assert kept("delta", [{"index": 0}]) == [{"index": 0}]
    assert kept("delta", [{"index": 1}]) == []


def test_fields_that_are_accepted_without_effect_get_a_warning():
    assert not list(request_warnings({"tools": [{"strict": False}], "reasoning": {}}))
    for request, name in (
        ({"tools": [{"strict": True}]}, "strict"),
        ({"tools": [{"function": {"strict": True}}]}, "strict"),
        ({"reasoning": {"summary": "auto"}}, "reasoning.summary"),
        ({"reasoning": {"effort": "low"}}, "reasoning_effort"),
        ({"text": {"verbosity": "low"}}, "verbosity"),
    ):
        [warning] = request_warnings(request)
        assert name in warning


@pytest.mark.parametrize(
    ("fields", "model_limit", "limit"),
    [
        ({}, None, 1024),
        ({}, 20, 1024),
        ({}, 2000, 2000),
        ({"generation_config": '{"max_new_tokens": 5}'}, 2000, 5),
        ({"generation_config": '{"max_new_tokens": 5}', "max_output_tokens": 3}, None, 3),
    ],
)
def test_a_response_is_incomplete_at_the_limit_that_the_server_got(
    fields: openai_api.Body, model_limit: int | None, limit: int
) -> None:
    body = translate_request(fields, "/v1/responses", {}, model_limit=model_limit)
    assert body["max_output_tokens"] == limit

    for tokens, status in [(limit - 1, "completed"), (limit, "incomplete")]:
        answer = {"status": "completed", "usage": {"output_tokens": tokens}, "output": []}
        translator = AnswerTranslator(body, "/v1/responses")
        translated = translator.feed_json(json.dumps(answer).encode(), is_last=True)
        assert json.loads(translated)["status"] == status
