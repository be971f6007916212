"""Runs the OpenAI-compatible server of transformers or vLLM, behind KServe's paths."""

from __future__ import annotations

import argparse
import inspect
import json
import os
import sys
import traceback
import warnings
from pathlib import Path
from typing import Any

from . import penalties, vllm_command
from .arguments import Argument, split, values_of, warn_of_ignored
from .language_adapter import SETTINGS_VARIABLE, Settings, TransformersAdapter, VllmAdapter
from .listener import socket_path
from .model import summary
from .transformers_folder import Folder, read_json
from .transformers_serve import MEDIA, NO_REASONING, OTHER_EFFORT, SAMPLING

DTYPES = {"half": "float16", "float": "float32"}
"""The names that KServe and vLLM have besides those of torch."""

_TRANSFORMERS_NAMES = {"max-length": "max-model-len", "seed": "default-seed"}
_IDLE_SECONDS = 600


def serve(options: argparse.Namespace, rest: list[str]) -> None:
    given = split(rest)
    trusts_code = any(item.name == "trust-remote-code" and not item.values for item in given)
    try:
        folder = Folder(options.model_dir, options.base_model_dir, trusts_code)
        if options.format == "vllm":
            main = _prepare_vllm(options, folder, given)
        else:
            refuse_vllm_options(rest)
            main = _prepare_transformers(options, folder, given)
    except Exception as error:
        traceback.print_exc()
        name = options.chosen.get("file", "the model")
        sys.exit(f"cannot load {name} with {options.format}: {summary(error)}")
    main()


def refuse_vllm_options(words: list[str]) -> None:
    """Repeats the check of admission, which cannot always tell which server will run."""
    refused = Path(__file__).with_name("vllm_options.txt").read_text().splitlines()
    for argument in split(words):
        if argument.name and argument.name.partition(".")[0] in refused:
            raise ValueError(
                f"--{argument.name} needs vLLM, which runs a decoder whose replica has a GPU; "
                "remove the argument"
            )


def _prepare_vllm(options: argparse.Namespace, folder: Folder, given: list[Argument]) -> Any:
    os.environ.setdefault("VLLM_HTTP_TIMEOUT_KEEP_ALIVE", str(_IDLE_SECONDS))
    # Only vLLM's Python frontend runs the middleware.
    os.environ.setdefault("VLLM_USE_RUST_FRONTEND", "0")
    import torch
    import vllm
    from vllm.entrypoints.cli.main import main

    if not values_of(given, "tokenizer") and not values_of(given, "tokenizer-mode", "config"):
        folder.check_tokenizer_files()
    command = vllm_command.build(options.model_name, folder, given, torch.cuda.device_count())
    warn_of_ignored(command.ignored)
    if values_of(given, "api-key") or os.environ.get("VLLM_API_KEY"):
        print(
            "warning: the gateway does not pass on the header Authorization, so vLLM will refuse "
            "its requests; remove vLLM's API key, and use tokens of the cluster",
            file=sys.stderr,
        )

    task = "embed" if command.is_pooling else "text_generation"
    chosen = {"library": f"vllm {vllm.__version__}", "task": task}
    _publish(options, folder, command.names, chosen, folder.base, refused={})

    path = socket_path()
    address = ["--uds", path] if path else _address(options)
    middleware = f"{VllmAdapter.__module__}.{VllmAdapter.__name__}"
    sys.argv = ["vllm", "serve", *command.words, *address, "--middleware", middleware]
    return main


def _prepare_transformers(
    options: argparse.Namespace, folder: Folder, given: list[Argument]
) -> Any:
    import transformers
    import uvicorn
    from transformers.cli.serve import Serve
    from transformers.cli.transformers import main

    folder.check_code()
    tokenizer = folder.load_tokenizer()
    kind = getattr(transformers, (folder.config.get("architectures") or [""])[0], None)
    if kind and "quantization_config" not in folder.config:
        # The server loads the model in another process. On this device it takes no memory.
        with folder.loading(), warnings.catch_warnings():
            # torch warns that it does not copy each of an adapter's weights.
            warnings.simplefilter("ignore")
            kind.from_pretrained(folder.path, device_map="meta", use_kernels=False)

    known = [name.replace("_", "-") for name in inspect.signature(Serve).parameters]
    words, ignored = [], []
    for argument in given:
        name = _TRANSFORMERS_NAMES.get(argument.name, argument.name)
        if name == "dtype":
            words += ["--dtype", *(DTYPES.get(value, value) for value in argument.values)]
        elif name.removeprefix("no-") in known:
            words += [f"--{name}", *argument.values]
        elif name not in ("task", "served-model-name"):
            ignored.append(f"--{name}")
    warn_of_ignored(ignored)

    loaded = folder.merged(kind) if folder.is_resized else folder.with_adapter()
    names = [options.model_name, *values_of(given, "served-model-name")]
    chosen = {"library": f"transformers {transformers.__version__}", "task": "text_generation"}
    refused = _refused_fields(folder, tokenizer, "--continuous-batching" in words)
    if not _install_penalties():
        reason = f"the server of transformers {transformers.__version__} has no place for it"
        refused.update(dict.fromkeys(penalties.FIELDS, reason))
    _publish(options, folder, list(dict.fromkeys(names)), chosen, loaded, refused)

    configure = uvicorn.Config.__init__
    path = socket_path()

    # The command has options neither for a Unix socket nor for a middleware.
    def configure_adapted(config: Any, app: Any, **settings: Any) -> None:
        settings.update(uds=path, access_log=False, timeout_keep_alive=_IDLE_SECONDS)
        configure(config, TransformersAdapter(app), **settings)

    uvicorn.Config.__init__ = configure_adapted
    sys.argv = ["transformers", "serve", str(loaded), *words, *_address(options)]
    return main


def _install_penalties() -> bool:
    """A request cannot carry a logits processor, so this wraps a private method, if it exists."""
    try:
        from transformers.cli.serving.utils import BaseHandler

        build = BaseHandler._build_generation_kwargs
    except (ImportError, AttributeError):
        return False

    def build_with_penalties(*arguments: Any, **named: Any) -> dict[str, Any]:
        return penalties.with_processor(build(*arguments, **named))

    BaseHandler._build_generation_kwargs = build_with_penalties
    return True


def _refused_fields(folder: Folder, tokenizer: Any, is_batching: bool) -> dict[str, str]:
    """Returns the fields that `transformers serve` would silently drop for this model."""
    refused = {}
    template = getattr(tokenizer, "chat_template", None)
    if template and "tools" not in str(template):
        refused["tools"] = "the model's chat template has no place for tools"
    if any(word in str(template).lower() for word in ("think", "reasoning")):
        refused[NO_REASONING] = "the model's chat template decides whether it reasons"
    if "effort" in str(template).lower():
        refused[OTHER_EFFORT] = "only vLLM passes it to the model's chat template"
    if not any(map(folder.has, ("preprocessor_config.json", "processor_config.json"))):
        refused[MEDIA] = "the model has no processor for it"
    if is_batching:
        dropped = ["logit_bias", "min_p", "repetition_penalty", *penalties.FIELDS]
        if not read_json(folder.path / "generation_config.json").get("do_sample"):
            dropped.append(SAMPLING)
        refused.update(dict.fromkeys(dropped, "the service runs with --continuous-batching"))
    return refused


def _address(options: argparse.Namespace) -> list[str]:
    return ["--host", "127.0.0.1", "--port", str(options.http_port)]


def _publish(
    options: argparse.Namespace,
    folder: Folder,
    names: list[str],
    chosen: dict[str, str],
    loaded: Path,
    refused: dict[str, str],
) -> None:
    """Leaves the settings for the adapter, which vLLM creates in other processes."""
    body: dict[str, Any] = {"model": names[0]}
    if chosen["task"] == "embed":
        path = "embeddings"
        body.update(input="Hello")
    elif _has_chat_template(folder.path):
        path = "chat/completions"
        body.update(max_tokens=32, messages=[{"role": "user", "content": "Hello"}])
    else:
        path = "completions"
        body.update(max_tokens=32, prompt="Hello")

    chosen = {**options.chosen, **chosen, **folder.chosen()}
    config = read_json(loaded / "config.json")
    settings = Settings(
        service=options.model_name,
        names=names,
        folder=str(loaded),
        has_adapter=bool(folder.adapter),
        max_body_bytes=options.max_body_bytes,
        example={"path": f"/openai/v1/{path}", "body": body, "chosen": chosen},
        refused=refused,
        vocabulary_size=(config.get("text_config") or config).get("vocab_size"),
        max_new_tokens=read_json(loaded / "generation_config.json").get("max_new_tokens"),
    )
    os.environ[SETTINGS_VARIABLE] = json.dumps(settings._asdict())


def _has_chat_template(folder: Path) -> bool:
    settings = folder / "tokenizer_config.json"
    is_in_settings = settings.exists() and b'"chat_template"' in settings.read_bytes()
    return is_in_settings or any(folder.glob("chat_template.*"))
