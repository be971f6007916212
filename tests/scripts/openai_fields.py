"""Checks with OpenAI's client that each field of a request is obeyed or refused.

The reference is `generate` of transformers. Run it in an empty folder, with `muster_serving` on
the path.
"""

import contextlib
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import openai
import peft
import torch
import transformers
from openai.types import completion_create_params as completion_fields
from openai.types.chat import completion_create_params as chat_fields
from openai.types.responses import response_create_params as response_fields
from tokenizers import Tokenizer, decoders, models

CHAT, COMPLETIONS, RESPONSES = "chat", "completions", "responses"
FIELDS = {
    CHAT: set(chat_fields.CompletionCreateParamsBase.__annotations__),
    COMPLETIONS: set(completion_fields.CompletionCreateParamsBase.__annotations__),
    RESPONSES: set(response_fields.ResponseCreateParamsBase.__annotations__) | {"seed"},
}
EXTENSIONS = {"top_k", "min_p", "repetition_penalty", "generation_config"}
TEMPLATE = "{% for message in messages %}{{ message.content }}{% endfor %}"
TOOLS_TEMPLATE = "{% for tool in tools or [] %}{{ tool.function.name }}{% endfor %}" + TEMPLATE
PROMPT = "where is the gym"
TOKENS = 16
TOOL = {"type": "function", "function": {"name": "find", "parameters": {"type": "object"}}}
IMAGE = {"type": "image_url", "image_url": {"url": "data:image/png;base64,"}}

# The fields of a request, and the arguments of `generate` that mean the same.
OBEYED = [
    ({"temperature": 1.8, "seed": 1}, {"do_sample": True, "temperature": 1.8}),
    ({"temperature": 2, "seed": 2, "top_k": -1}, {"do_sample": True, "temperature": 2.0}),
    ({"top_p": 0.8, "seed": 3}, {"do_sample": True, "top_p": 0.8}),
    ({"top_k": 3, "seed": 4}, {"do_sample": True, "top_k": 3}),
    ({"min_p": 0.2, "seed": 5}, {"do_sample": True, "min_p": 0.2}),
    ({"repetition_penalty": 3}, {"repetition_penalty": 3.0}),
    ({"generation_config": '{"repetition_penalty": 3.0}'}, {"repetition_penalty": 3.0}),
    ({"logit_bias": {"5": 100}}, {"sequence_bias": [[[5], 100.0]]}),
    ({"max_tokens": 3}, {"max_new_tokens": 3}),
    ({"max_completion_tokens": 3}, {"max_new_tokens": 3}),
    ({"max_output_tokens": 3}, {"max_new_tokens": 3}),
    ({"instructions": "be brief"}, {"prompt": "be brief" + PROMPT}),
]
# These must not change the answer.
NEUTRAL = {
    "access_programs": {},
    "background_options": {},
    "frequency_penalty": 0,
    "image": {},
    "logit_bias": {},
    "max_tool_calls": 1,
    "metadata": {"team": "a"},
    "n": 1,
    "parallel_tool_calls": False,
    "prediction": {"type": "content", "content": "a"},
    "prompt_cache_key": "a",
    "prompt_cache_options": {},
    "prompt_cache_retention": "24h",
    "reasoning": {"effort": "low"},
    "reasoning_effort": "low",
    "safety_identifier": "a",
    "service_tier": "auto",
    "stop": [],
    "storage_routing": {},
    "store": False,
    "stream_options": {"include_usage": True},
    "temperature": 0,
    "tools": [],
    "top_p": 1,
    "truncation": "disabled",
    "user": "a",
    "verbosity": "low",
}
REFUSED = {
    "audio": {"format": "wav", "voice": "alloy"},
    "background": True,
    "best_of": 2,
    "context_management": [{"type": "compaction"}],
    "conversation": "a",
    "echo": True,
    "frequency_penalty": 2.5,
    "function_call": "auto",
    "functions": [TOOL["function"]],
    "include": ["message.output_text.logprobs"],
    "logprobs": True,
    "modalities": ["audio"],
    "moderation": {"model": "a"},
    "n": 2,
    "presence_penalty": -2.5,
    "previous_response_id": "a",
    "prompt": {"id": "a"},
    "response_format": {"type": "json_object"},
    "stop": [1],
    "suffix": "a",
    "temperature": -1,
    "tool_choice": "required",
    "tools": [TOOL],
    "top_k": "many",
    "top_logprobs": 2,
    "web_search_options": {},
}
# The fields of a request, and a part of its error.
ERRORS = [
    *(({name: value}, name) for name, value in REFUSED.items()),
    ({"text": {"format": {"type": "json_object"}}}, "response_format"),
    ({"messages": [{"role": "user", "content": [IMAGE]}]}, "other than text"),
    ({"messages": [1]}, "cannot use this input"),
    ({"input": PROMPT * 20}, "The prompt has 320 tokens"),
    ({"messages": [{"role": "user", "content": PROMPT * 20}]}, "The prompt has 320 tokens"),
    ({"max_tokens": 0}, "max_tokens"),
    ({"max_completion_tokens": 0}, "max_completion_tokens"),
    ({"max_output_tokens": 0}, "max_output_tokens"),
    ({"logit_bias": {"27": 1}}, "between 0 and 26"),
    ({"logit_bias": {"-1": 1}}, "between 0 and 26"),
    ({"seed": 2**70}, "seed"),
    ({"model": "other"}, "this service has m"),
]


def save_model(folder):
    """Saves a random model whose tokens are letters."""
    vocabulary = {letter: index for index, letter in enumerate(" abcdefghijklmnopqrstuvwxyz")}
    letters = Tokenizer(models.BPE(vocabulary, []))
    letters.decoder = decoders.Fuse()
    tokenizer = transformers.PreTrainedTokenizerFast(
        tokenizer_object=letters, chat_template=TEMPLATE
    )
    config = transformers.LlamaConfig(
        vocab_size=len(vocabulary),
        hidden_size=32,
        intermediate_size=64,
        num_hidden_layers=1,
        num_attention_heads=2,
        max_position_embeddings=256,
        initializer_range=0.3,
        tie_word_embeddings=True,
        eos_token_id=None,
    )
    model = transformers.LlamaForCausalLM(config).eval()
    model.save_pretrained(folder)
    tokenizer.save_pretrained(folder)
    return model, tokenizer


def generate(model, tokenizer, prompt=PROMPT, **settings):
    tokens = tokenizer(prompt, return_tensors="pt")
    ids = model.generate(**tokens, **{"max_new_tokens": TOKENS, **settings})
    return tokenizer.decode(ids[0, tokens["input_ids"].shape[1] :], skip_special_tokens=True)


def penalized(model: Any, tokenizer: Any, frequency: float, presence: float) -> str:
    """Decodes greedily with the formula of OpenAI's documentation, which vLLM follows."""
    prompt = tokenizer(PROMPT)["input_ids"]
    answer: list[int] = []
    for _ in range(TOKENS):
        logits = model(torch.tensor([prompt + answer])).logits[0, -1].tolist()
        for token in set(answer):
            logits[token] -= answer.count(token) * frequency + presence
        answer.append(logits.index(max(logits)))
    return str(tokenizer.decode(answer))


def check_penalties(client: openai.OpenAI, model: Any, tokenizer: Any) -> None:
    greedy = generate(model, tokenizer)
    for frequency, presence in ((1.5, 0), (-1.5, 0), (0, -1.5), (1, -2)):
        expected = penalized(model, tokenizer, frequency, presence)
        assert expected != greedy, (frequency, presence)
        fields = {"frequency_penalty": frequency, "presence_penalty": presence}
        assert_answers(client, fields, expected)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


@contextlib.contextmanager
def served(folder, *arguments):
    port = free_port()
    command = [sys.executable, "-m", "muster_serving", "--format=transformers", "--model_name=m"]
    command += [f"--model_dir={Path(folder).absolute()}", f"--http_port={port}", *arguments]
    url = f"http://127.0.0.1:{port}/openai/v1"
    client = openai.OpenAI(base_url=url, api_key="none", max_retries=0)
    with subprocess.Popen(command) as server:
        try:
            while not is_ready(client):
                assert server.poll() is None, "the server has exited"
                time.sleep(0.5)
            yield client
        finally:
            server.terminate()


def is_ready(client):
    try:
        return bool(client.models.list().data)
    except openai.APIConnectionError:
        return False


def finish_reason(response):
    """Returns the status of a response as the finish reason of the other APIs."""
    details = response.incomplete_details
    reasons = {("completed", None): "stop", ("incomplete", "max_output_tokens"): "length"}
    return reasons[response.status, details and details.reason]


def ask(client, api, stream, fields):
    """Returns the text and the finish reason."""
    common = {"model": "m", "stream": stream, "extra_body": fields}
    if api == RESPONSES:
        answer = client.responses.create(input=PROMPT, max_output_tokens=TOKENS, **common)
        if not stream:
            return answer.output_text, finish_reason(answer)
        *events, last = answer
        assert last.type == f"response.{last.response.status}", last
        text = "".join(event.delta for event in events if event.type.endswith("text.delta"))
        return text, finish_reason(last.response)

    if api == CHAT:
        messages = [{"role": "user", "content": PROMPT}]
        answer = client.chat.completions.create(messages=messages, max_tokens=TOKENS, **common)
    else:
        answer = client.completions.create(prompt=PROMPT, max_tokens=TOKENS, **common)
    choices = [choice for chunk in (answer if stream else [answer]) for choice in chunk.choices]
    if api == CHAT:
        pieces = [(choice.delta if stream else choice.message).content or "" for choice in choices]
    else:
        pieces = [choice.text for choice in choices]
    return "".join(pieces), choices[-1].finish_reason


def calls(fields):
    """Returns each API that has these fields, streamed and not."""
    apis = [api for api, known in FIELDS.items() if fields.keys() <= known | EXTENSIONS]
    assert apis, fields
    return [(api, stream) for api in apis for stream in (False, True)]


def assert_answers(client, fields, expected, reason="length"):
    for api, stream in calls(fields):
        answer = ask(client, api, stream, fields)
        wanted = (expected, reason)
        assert answer == wanted, (api, stream, fields, answer, wanted)


def assert_refuses(client, fields, part):
    for api, stream in calls(fields):
        try:
            raise AssertionError((api, stream, fields, ask(client, api, stream, fields)))
        except (openai.BadRequestError, openai.NotFoundError) as error:
            assert part in error.body["message"], (api, stream, fields, error.body)


def check_stop_sequences(client, greedy):
    for stop in (greedy[:1], greedy[5:8], greedy[-4:]):
        expected = greedy[: greedy.index(stop)]
        assert_answers(client, {"stop": stop}, expected, "stop")
        assert_answers(client, {"stop": ["", "never", stop]}, expected, "stop")
    assert_answers(client, {"stop": [greedy[-2:] + "never"]}, greedy)


def check_fields(model, tokenizer):
    tested = set(NEUTRAL).union(*(fields for fields, _ in OBEYED + ERRORS))
    untested = set().union(*FIELDS.values()) - tested
    assert not untested, f"the tables lack {untested}"

    greedy = generate(model, tokenizer)
    with served("base") as client:
        for fields, settings in OBEYED:
            torch.manual_seed(fields.get("seed", 0))
            expected = generate(model, tokenizer, **settings)
            assert expected != greedy, fields
            assert_answers(client, fields, expected)
        for name, value in NEUTRAL.items():
            assert_answers(client, {name: value}, greedy)
        for fields, part in ERRORS:
            assert_refuses(client, fields, part)
        check_stop_sequences(client, greedy)
        check_penalties(client, model, tokenizer)
        # This model has no end token, so only the server's default limit ends its answer.
        assert finish_reason(client.responses.create(model="m", input=PROMPT)) == "length"

        end = tokenizer.convert_tokens_to_ids(greedy[3])
        fields = {"generation_config": f'{{"eos_token_id": {end}}}'}
        assert_answers(client, fields, generate(model, tokenizer, eos_token_id=end), "stop")


def check_continuous_batching(model, tokenizer):
    sizes = ["--cb-num-blocks=16", "--cb-max-batch-tokens=64"]
    with served("base", "--continuous-batching", *sizes) as client:
        check_stop_sequences(client, generate(model, tokenizer))
        for fields in (
            {"temperature": 1},
            {"logit_bias": {"5": 1}},
            {"repetition_penalty": 2},
            {"presence_penalty": 1},
        ):
            assert_refuses(client, fields, "--continuous-batching")


def check_adapter_with_new_token_and_tools(tokenizer):
    base = Path("base").absolute()
    tokenizer.add_special_tokens({"pad_token": "[PAD]"})
    tokenizer.chat_template = TOOLS_TEMPLATE
    tokenizer.save_pretrained("padded")
    model = transformers.AutoModelForCausalLM.from_pretrained(base)
    model.resize_token_embeddings(len(tokenizer))
    layers = ["embed_tokens", "v_proj"]
    config = peft.LoraConfig(task_type="CAUSAL_LM", target_modules=layers, init_lora_weights=False)
    peft.get_peft_model(model, config).save_pretrained("padded")

    model = peft.AutoPeftModelForCausalLM.from_pretrained("padded")
    with served("padded", f"--base_model_dir={base}") as client:
        assert_answers(client, {}, generate(model, tokenizer))
        assert_answers(client, {"tools": [TOOL]}, generate(model, tokenizer, "find" + PROMPT))
        assert_refuses(client, {"tools": [{"type": "web_search"}]}, '"function"')


def main():
    torch.manual_seed(0)
    model, tokenizer = save_model("base")
    check_fields(model, tokenizer)
    check_continuous_batching(model, tokenizer)
    check_adapter_with_new_token_and_tools(tokenizer)


if __name__ == "__main__":
    main()
