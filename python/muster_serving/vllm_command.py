"""Builds the command line of `vllm serve`. The user's arguments stay as they are."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import NamedTuple

from .arguments import Argument, values_of
from .transformers_folder import Folder

# Options of KServe's own server. None changes the result of a generator.
_KSERVE_OPTIONS = (
    "access-log-format",
    "configure-logging",
    "disable-lower-case",
    "disable-special-tokens",
    "enable-docs-url",
    "enable-grpc",
    "enable-latency-logging",
    "event-loop",
    "grpc-max-receive-message-length",
    "grpc-max-send-message-length",
    "grpc-port",
    "max-asyncio-workers",
    "max-threads",
    "return-token-type-ids",
    "timeout-keep-alive",
    "workers",
)
# vLLM has replaced `--task`.
_TASKS = {
    "auto": [],
    "generate": ["--runner=generate"],
    "text_generation": ["--runner=generate"],
    "text2text_generation": ["--runner=generate"],
    "embed": ["--runner=pooling", "--convert=embed"],
    "embedding": ["--runner=pooling", "--convert=embed"],
    "text_embedding": ["--runner=pooling", "--convert=embed"],
    "classify": ["--runner=pooling", "--convert=classify"],
    "sequence_classification": ["--runner=pooling", "--convert=classify"],
    "rerank": ["--runner=pooling"],
    "score": ["--runner=pooling"],
}
_MEMORY_OPTIONS = ("gpu-memory-utilization", "device-memory-utilization", "kv-cache-memory-bytes")
_LORA_RANKS = (16, 32, 64, 128, 256, 320, 512)


class Command(NamedTuple):
    words: list[str]
    """What follows `vllm serve`."""
    names: list[str]
    """The names that requests may give. The first is that of the service's model."""
    ignored: list[str]
    is_pooling: bool


def build(name: str, folder: Folder, given: list[Argument], gpus: int) -> Command:
    words, ignored = [], []
    for argument in given:
        if argument.name in _KSERVE_OPTIONS:
            ignored.append(f"--{argument.name}")
        elif argument.name == "max-length":
            words += ["--max-model-len", *argument.values]
        elif argument.name == "task":
            task = "".join(argument.values)
            if task not in _TASKS:
                raise ValueError(f"vLLM has no --task={task}; add --backend=huggingface")
            words += _TASKS[task]
        else:
            words += argument.words

    given = [*_read_config(given), *given]
    if not values_of(given, "model"):
        words.insert(0, str(folder.base))
    if not values_of(given, "tensor-parallel-size", "tp"):
        words.append(f"--tensor-parallel-size={max(gpus // _other_parallelism(given), 1)}")
    # By default vLLM takes all free memory of a card, which other jobs share.
    fraction = os.environ.get("MUSTER_GPU_FRACTION")
    if fraction and not values_of(given, *_MEMORY_OPTIONS):
        words.append(f"--gpu-memory-utilization={fraction}")

    names = values_of(given, "served-model-name")
    modules = values_of(given, "lora-modules")
    if folder.adapter:
        # Of a repeated option, vLLM takes the last.
        own = [json.dumps({"name": own, "path": str(folder.own)}) for own in names or [name]]
        words += ["--served-model-name", f"{name}-base", "--lora-modules", *own, *modules]
        words += _adapter_options(folder, given)
        names = [*(names or [name]), f"{name}-base"]
    elif not names:
        words += ["--served-model-name", name]
        names = [name]

    runner = values_of(given, "runner")
    is_pooling = "--runner=pooling" in words or runner == ["pooling"]
    if not runner and "--runner=generate" not in words:
        is_pooling |= folder.has("modules.json")
    return Command(words, [*names, *map(_module_name, modules)], ignored, is_pooling)


def _read_config(given: list[Argument]) -> list[Argument]:
    """Returns the options in the file of `--config`, which added ones would override."""
    arguments = []
    for file in values_of(given, "config"):
        import yaml

        for key, value in (yaml.safe_load(Path(file).read_text()) or {}).items():
            items = value if isinstance(value, list) else [value]
            values = [json.dumps(item) if isinstance(item, dict) else str(item) for item in items]
            arguments.append(Argument(key.replace("_", "-"), values, []))
    return arguments


def _other_parallelism(given: list[Argument]) -> int:
    """Returns how many groups of GPUs the user's options need."""
    data = values_of(given, "data-parallel-size-local", "dpl")
    sizes = [
        *(data or values_of(given, "data-parallel-size", "dp")),
        *values_of(given, "pipeline-parallel-size", "pp"),
        *values_of(given, "prefill-context-parallel-size", "pcp"),
    ]
    product = 1
    for size in sizes:
        product *= max(int(size), 1)
    return product


def _adapter_options(folder: Folder, given: list[Argument]) -> list[str]:
    words = ["--enable-lora"]
    if not values_of(given, "max-lora-rank"):
        rank = max(
            [folder.adapter.get("r", 0), *(folder.adapter.get("rank_pattern") or {}).values()]
        )
        words.append(f"--max-lora-rank={next((r for r in _LORA_RANKS if r >= rank), rank)}")
    if (folder.own / "tokenizer_config.json").exists() and not values_of(given, "tokenizer"):
        words.append(f"--tokenizer={folder.path}")
    return words


def _module_name(module: str) -> str:
    """An entry of `--lora-modules` is NAME=PATH, or a JSON object."""
    if module.lstrip().startswith("{"):
        return str(json.loads(module)["name"])
    return module.partition("=")[0]
