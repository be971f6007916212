"""Runs TRL's SFTTrainer with LoRA and Muster's checkpoints.

    torchrun -m muster.trl --model_name_or_path OWNER/MODEL --dataset_name chat.jsonl

The arguments are those of `trl sft`, plus `--checkpoint_dir` (the folder for checkpoints),
`--checkpoint_every` (the seconds between them) and `--check_only` (check the input and exit).
The result is the folder `model` in the last checkpoint.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import sys
import tempfile
import uuid
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import datasets
import jinja2
import torch
import torch.distributed as dist
import transformers
import trl

from . import Error, checkpoint, init, step
from ._addresses import local_folder, mounted_address
from ._dataset_files import (
    DataError,
    choose_columns,
    copy_checked,
    describe_bad_length,
    describe_missing,
    lacks_content,
    read_rows,
)
from ._mounts import is_deleted_with_replica
from .transformers import MusterCallback

__all__ = ["DataError", "InputError", "main", "read_rows"]

_WORKSPACE = Path("/workspace")
# An initializer writes the address of its download into the first line of this file, and its
# MUSTER_MOUNTS into the second.
_SOURCE_FILE = ".source"
# A node checks the base model against this file before it serves the adapter.
_BASE_FILE = "muster_base.json"
_RESULT = "model"
_DATA_DIGEST = "muster.data"
_MODEL_DIGEST = "muster.model"
_INPUT_NAMES = {_DATA_DIGEST: "the training data", _MODEL_DIGEST: "the base model"}
# In the order in which Transformers prefers them. An index or a configuration may name others.
_WEIGHT_FILES = ("model*.safetensors", "pytorch_model*.bin", "*.safetensors")
# The options of `from_pretrained` that decide where a model's files are.
_LOCATION_OPTIONS = ("revision", "cache_dir", "subfolder")
_CONTENT_ADVICE = (
    "give every message a 'content', even one with 'tool_calls', or set --chat_template_path"
)


class InputError(Exception):
    """The arguments, the model or the data cannot be used. The job's status has the first line."""


@dataclass
class RunArguments:
    checkpoint_dir: str | None = field(
        default=None, metadata={"help": "The folder of Muster's checkpoints."}
    )
    checkpoint_every: float = field(default=600, metadata={"help": "Seconds between checkpoints."})
    check_only: bool = field(
        default=False, metadata={"help": "Check the arguments, the model and the data, and exit."}
    )


@dataclass
class _ConfigWithoutDevices(trl.SFTConfig):
    """Skips the setup of devices, which the check does not have."""

    def __post_init__(self) -> None:
        pass


@dataclass
class _Arguments:
    data: Any
    training: Any
    model: Any
    run: RunArguments


class _SameInputCallback(transformers.TrainerCallback):
    """Refuses to resume with another input. With other rows, the Trainer would skip as many as it
    has seen before. With another base model, it would load an adapter that does not fit."""

    def __init__(self, digests: dict[str, str]) -> None:
        self._digests = digests

    def on_train_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        for key, digest in self._digests.items():
            # The Trainer keeps this dictionary in its checkpoints.
            if state.stateful_callbacks.setdefault(key, digest) != digest:
                raise InputError(
                    f"{_INPUT_NAMES[key]} has changed since the checkpoint of step "
                    f"{state.global_step}; restore it, or start a new training without resuming"
                )


@dataclass
class _Base:
    """The base model as it was loaded. Only the first rank of a node has its digest."""

    folder: Path
    files: list[str]
    sha256: str | None


def _digest_inputs(trainer: Any, arguments: _Arguments, splits: Any) -> dict[str, str]:
    digests = {}
    if not arguments.data.dataset_streaming:
        digests[_DATA_DIGEST] = _digest_rows(splits[arguments.data.dataset_train_split])
    # The ranks of a node load the same files.
    if trainer.is_local_process_zero():
        name = arguments.model.model_name_or_path
        digests[_MODEL_DIGEST] = _digest_weights(name, arguments.training.model_init_kwargs)
    return digests


def _digest_rows(rows: Any) -> str:
    digest = hashlib.sha256()
    for batch in rows.with_format("arrow").iter(batch_size=1000):
        digest.update(ascii(batch.to_pydict()).encode())
    return digest.hexdigest()


def _weight_files(name: str, loading_options: dict[str, Any]) -> tuple[Path, list[Path]]:
    """Returns the folder of a loaded model, and its weights."""
    location = {key: loading_options[key] for key in _LOCATION_OPTIONS if key in loading_options}
    config_file = transformers.utils.cached_file(
        name, "config.json", local_files_only=True, **location
    )
    folder = Path(str(config_file)).parent
    files = next(filter(None, (sorted(folder.glob(pattern)) for pattern in _WEIGHT_FILES)), [])
    return folder, files


def _digest_weights(name: str, loading_options: dict[str, Any]) -> str:
    """Hashes the files of a loaded model. Its tensors would depend on sharding and quantization."""
    folder, files = _weight_files(name, loading_options)
    if not files:
        # The model has loaded, so it can train. The empty checksum still differs from any other.
        print(f"warning: a change of {name} will go unnoticed: no weights are in {folder}")

    digest = hashlib.sha256()
    for file in files:
        print(f"Computing the checksum of {file.name}.", flush=True)
        with file.open("rb") as weights:
            while block := weights.read(1 << 20):
                digest.update(block)
    return digest.hexdigest()


def main(words: list[str]) -> None:
    """Trains, or raises an `InputError` that lists what is wrong with the input."""
    datasets.disable_progress_bars()
    transformers.logging.disable_progress_bar()
    with tempfile.TemporaryDirectory(prefix="muster-trl-") as folder:
        scratch = Path(folder)
        arguments = _parse(words, scratch)
        splits = _check_input(arguments, scratch)
        if not arguments.run.check_only:
            _train(arguments, splits, scratch)


def _parse(words: list[str], scratch: Path) -> _Arguments:
    config = _ConfigWithoutDevices if "--check_only" in words else trl.SFTConfig
    parser = trl.TrlParser(
        (trl.ScriptArguments, config, trl.ModelConfig, RunArguments),
        prog="muster.trl",
        allow_abbrev=False,
    )
    has_gpu = torch.cuda.is_available()
    parser.set_defaults_with_config(
        model_name_or_path=str(_WORKSPACE / "model"),
        dataset_name=str(_WORKSPACE / "dataset"),
        output_dir=str(scratch / "output"),
        use_peft=True,
        lora_target_modules=["all-linear"],
        learning_rate=2e-4,
        save_strategy="no",
        disable_tqdm=True,
        use_cpu=not has_gpu,
        bf16=None if has_gpu and torch.cuda.is_bf16_supported() else False,
    )
    try:
        return _Arguments(*parser.parse_args_and_config(words))
    except (OSError, ValueError) as error:
        raise InputError(error) from None


def _check_input(arguments: _Arguments, scratch: Path) -> Any:
    """Returns the splits of the data set."""
    problems = []
    config = arguments.training
    if problem := describe_bad_length(config.max_length, is_packing=config.packing):
        problems.append(problem)

    splits = None
    try:
        splits = _load_splits(arguments, scratch)
    except DataError as error:
        problems.append(str(error))
    except (OSError, ValueError, datasets.exceptions.DatasetsError) as error:
        cause = error.__cause__ or error
        problems.append(f"the data set {arguments.data.dataset_name} cannot be read: {cause}")

    first_row = None if splits is None else next(iter(splits[arguments.data.dataset_train_split]))
    needs_chat = bool(first_row and trl.is_conversational(first_row))
    try:
        tokenizer = _check_model(arguments, needs_chat=needs_chat)
    except (OSError, ValueError) as error:
        problems.append(f"the model {arguments.model.model_name_or_path} cannot be used: {error}")
    else:
        # A training finds the same problems when it tokenizes the rows.
        if arguments.run.check_only and splits is not None and tokenizer is not None:
            problems.extend(_check_tokens(arguments, splits, tokenizer))

    if problems:
        raise InputError("\n".join(problems))
    if arguments.run.check_only:
        print("The arguments, the model and the data set are usable.")
    return splits


def _load_splits(arguments: _Arguments, scratch: Path) -> Any:
    data = arguments.data
    text_column = arguments.training.dataset_text_field
    source = Path(data.dataset_name)
    options = {"name": data.dataset_config, "streaming": data.dataset_streaming}
    if source.exists():
        copy_checked(source, scratch / "data", text_column)
        splits = datasets.load_dataset(
            str(scratch / "data"), cache_dir=str(scratch / "cache"), **options
        )
    elif source.is_absolute() or source.suffix == ".jsonl":
        raise DataError(f"{source} does not exist; set spec.initializer.dataset or --dataset_name")
    else:
        splits = datasets.load_dataset(data.dataset_name, **options)

    needed = [data.dataset_train_split]
    if arguments.training.eval_strategy != "no" or data.dataset_test_split in splits:
        needed.append(data.dataset_test_split)
    for name in needed:
        if name not in splits:
            raise DataError(f"{source} has no split {name!r}; it has {', '.join(splits)}")
        row: dict[str, Any] = next(iter(splits[name]), {})
        if missing := describe_missing(choose_columns(row, text_column), row):
            raise DataError(f"{source}, split {name!r}: {missing}; see --dataset_text_field")
    return splits


def _check_model(arguments: _Arguments, *, needs_chat: bool) -> Any:
    """Returns the tokenizer, unless the model also takes images, for which TRL has a processor."""
    name = arguments.model.model_name_or_path
    if os.path.isabs(name) and not os.path.isdir(name):
        raise OSError("it does not exist; set spec.initializer.model or --model_name_or_path")
    options = _loading_options(arguments)
    config = transformers.AutoConfig.from_pretrained(name, **options)
    tokenizer = transformers.AutoTokenizer.from_pretrained(name, **options)
    if needs_chat and not (tokenizer.chat_template or arguments.training.chat_template_path):
        raise ValueError(
            "it has no chat template for the messages; choose an instruction-tuned model, or set "
            "--chat_template_path"
        )
    is_text_only = config.get_text_config() is config and not hasattr(config, "vision_config")
    return tokenizer if is_text_only else None


def _check_tokens(arguments: _Arguments, splits: Any, tokenizer: Any) -> list[str]:
    """Returns the problems that the training is certain to have when it tokenizes the rows."""
    config, data = arguments.training, arguments.data
    has_other_template = config.chat_template_path or config.assistant_only_loss
    if has_other_template or config.dataset_kwargs or data.dataset_streaming:
        return []

    problems = []
    for name in (data.dataset_train_split, data.dataset_test_split):
        rows = splits.get(name)
        if rows is None or {"input_ids", "labels"} & set(rows.column_names):
            continue
        print(f"Checking the {len(rows)} rows of the split {name!r}.", flush=True)
        try:
            _check_rows(rows, config, tokenizer)
        except DataError as error:
            problems.append(f"split {name!r}: {error}")
    return problems


def _check_rows(rows: Any, config: Any, tokenizer: Any) -> None:
    """Tokenizes the rows without a content, and the others until an answer fits."""
    may_cut_all_answers = (
        "prompt" in rows.column_names
        and config.max_length is not None
        and config.truncation_mode == "keep_start"
        and config.completion_only_loss is not False
        and not (config.packing or config.eval_packing)
    )
    for number, row in enumerate(rows, start=1):
        if not may_cut_all_answers and not (lacks_content(row) and trl.is_conversational(row)):
            continue
        try:
            prompt_length = _count_prompt_tokens(row, tokenizer)
        except (jinja2.TemplateError, TypeError) as error:
            raise DataError(
                f"row {number} cannot be rendered: {error}; {_CONTENT_ADVICE}"
            ) from None
        may_cut_all_answers = may_cut_all_answers and prompt_length >= config.max_length

    if may_cut_all_answers:
        raise DataError(
            f"--max_length={config.max_length} cuts off the answer in every row; raise it above "
            "the number of tokens in the prompts"
        )


def _count_prompt_tokens(row: dict[str, Any], tokenizer: Any) -> int:
    """Tokenizes a row as TRL does, and returns where its completion starts, or else 0."""
    tools = json.loads(row["tools"]) if isinstance(row.get("tools"), str) else row.get("tools")
    options = {"tools": tools or None, **(row.get("chat_template_kwargs") or {})}

    def tokenize(content: Any, **more: Any) -> Any:
        if isinstance(content, str):
            return tokenizer(text=content)["input_ids"]
        encoded = tokenizer.apply_chat_template(content, return_dict=True, **options, **more)
        return encoded["input_ids"]

    if "prompt" not in row:
        tokenize(row["messages"])
        return 0
    prompt = tokenize(row["prompt"], add_generation_prompt=True)
    return len(os.path.commonprefix([prompt, tokenize(row["prompt"] + row["completion"])]))


def _loading_options(arguments: _Arguments) -> dict[str, Any]:
    return {
        "revision": arguments.model.model_revision,
        "trust_remote_code": arguments.training.trust_remote_code,
    }


def _train(arguments: _Arguments, splits: Any, scratch: Path) -> None:
    config = arguments.training
    folder = Path(arguments.run.checkpoint_dir or _lasting_folder() / "checkpoints")
    resume = init(folder, every=arguments.run.checkpoint_every, replicate=not _is_shared(folder))

    config.model_init_kwargs = {
        **_loading_options(arguments),
        "attn_implementation": arguments.model.attn_implementation,
        "dtype": arguments.model.dtype,
        **(config.model_init_kwargs or {}),
    }
    # The adapter is initialized before the Trainer sets the seed.
    transformers.set_seed(config.seed)
    trainer = _create_trainer(arguments, splits)
    callback = MusterCallback(trainer, resume)
    trainer.add_callback(callback)
    digests = _digest_inputs(trainer, arguments, splits)
    folder, files = _weight_files(arguments.model.model_name_or_path, config.model_init_kwargs)
    base = _Base(folder, [file.name for file in files], digests.get(_MODEL_DIGEST))
    trainer.add_callback(_SameInputCallback(digests))
    print(f"rank {config.process_index} (pid {os.getpid()}) starts", end=" ")
    print(f"at step {resume.step + 1 if resume else 1}", flush=True)
    trainer.train(callback.resume_path or config.resume_from_checkpoint)

    # The result goes into the last checkpoint even if it is the best model, and so does its loss.
    trainer.remove_callback(callback)
    if trainer.eval_dataset is not None:
        step(trainer.state.global_step, eval_loss=trainer.evaluate()["eval_loss"])
    _save_result(trainer, arguments, base, scratch)
    if config.push_to_hub:
        trainer.push_to_hub()
    trainer.end()


def _create_trainer(arguments: _Arguments, splits: Any) -> Any:
    """Loads the model and tokenizes the rows."""
    try:
        trainer = trl.SFTTrainer(
            model=arguments.model.model_name_or_path,
            args=arguments.training,
            train_dataset=splits[arguments.data.dataset_train_split],
            eval_dataset=splits.get(arguments.data.dataset_test_split),
            quantization_config=trl.get_quantization_config(arguments.model),
            peft_config=trl.get_peft_config(arguments.model),
        )
    except jinja2.TemplateError as error:
        raise InputError(
            f"the chat template cannot render a row of the data set: {error}; {_CONTENT_ADVICE}"
        ) from None

    # TRL drops the rows in which truncation leaves nothing to learn.
    prepared = {
        arguments.data.dataset_train_split: trainer.train_dataset,
        arguments.data.dataset_test_split: trainer.eval_dataset,
    }
    for name, rows in prepared.items():
        if isinstance(rows, datasets.Dataset) and len(rows) == 0:
            raise InputError(
                f"--max_length={arguments.training.max_length} cuts off the answer in every row "
                f"of the split {name!r}; raise it above the number of tokens in the prompts"
            )
    return trainer


def _lasting_folder() -> Path:
    """A job that was not submitted from a folder starts in one that is deleted with the replica."""
    is_temporary = "MUSTER_SOCKET" in os.environ and (
        Path.cwd() == Path("/") or is_deleted_with_replica(Path.cwd())
    )
    return _WORKSPACE if is_temporary and _WORKSPACE.is_dir() else Path.cwd()


def _is_shared(folder: Path) -> bool:
    """Whether all ranks see a file that rank 0 writes into a folder."""
    if not dist.is_initialized():
        return True
    folder.mkdir(parents=True, exist_ok=True)
    names = [f".probe-{uuid.uuid4().hex}"]
    if dist.get_rank() == 0:
        (folder / names[0]).touch()
    dist.broadcast_object_list(names)

    answers = [False] * dist.get_world_size()
    dist.all_gather_object(answers, (folder / names[0]).exists())
    if dist.get_rank() == 0:
        (folder / names[0]).unlink()
    return all(answers)


def _save_result(trainer: Any, arguments: _Arguments, base: _Base, scratch: Path) -> None:
    """Adds the model to the last checkpoint, and leaves it in `output_dir`."""
    output = Path(trainer.args.output_dir)
    is_first = trainer.is_world_process_zero()
    staged = scratch / _RESULT
    trainer.save_model(str(staged))
    if is_first and arguments.model.use_peft:
        # PEFT does not save these, although the training may have added an end token.
        trainer.model.generation_config.to_json_file(staged / "generation_config.json")
        _make_base_findable(staged, arguments.model, base)

    with checkpoint(trainer.state.global_step) as ckpt:
        if is_first:
            shutil.copytree(staged, ckpt.path(_RESULT), dirs_exist_ok=True)
    if not is_first:
        return

    if not output.is_relative_to(scratch):
        shutil.copytree(staged, output, dirs_exist_ok=True)
        print(f"The model is in {output}.")
    elif "MUSTER_SOCKET" not in os.environ:
        print(f"The model is in {ckpt.path(_RESULT)}.")
    elif ckpt.committed:
        print(f"The model is checkpoint://{os.environ['MUSTER_JOB']}/{_RESULT}.")
    else:
        raise Error("the checkpoint with the model was not committed")


def _make_base_findable(adapter: Path, model: Any, loaded: _Base) -> None:
    """Names the base model by an address that outlasts the job, or else copies it."""
    base = Path(model.model_name_or_path)
    source_file = base / _SOURCE_FILE
    source = source_file.read_text(errors="replace") if source_file.is_file() else ""
    address, _, rest = source.partition("\n")
    if address.startswith("hf://"):
        mounts = rest.partition("\n")[0].removeprefix("mounted ")
        address = mounted_address(mounts, Path("/mnt/models")) or address
    own_mounts = os.environ.get("MUSTER_MOUNTS", "")
    address = mounted_address(own_mounts, base) or address
    is_mounted = any(mounted_address(own_mounts, folder) for folder in (base, *base.parents))
    config_file = adapter / "adapter_config.json"
    config = json.loads(config_file.read_text())

    # The configuration cannot name a folder inside a repository.
    if whole := re.fullmatch(r"hf://([^/]+/[^/:@]+)/?(?::(.+)|@([^/]+))?", address):
        config.update(base_model_name_or_path=whole[1], revision=whole[2] or whole[3])
    elif not base.is_dir():
        # The hub's cache names the folder after the commit.
        is_snapshot = loaded.folder.parent.name == "snapshots"
        config["revision"] = loaded.folder.name if is_snapshot else model.model_revision
    elif is_mounted or not base.is_absolute() or base.is_relative_to(_WORKSPACE):
        for file in base.iterdir():
            if file.is_file() and file != source_file and not (adapter / file.name).exists():
                shutil.copyfile(file, adapter / file.name)
        if folder := local_folder(address):
            config["base_model_name_or_path"] = folder
    config_file.write_text(json.dumps(config, indent=2))
    # A server does not look into a `subfolder`.
    if loaded.folder == base:
        weights = {"files": loaded.files, "sha256": loaded.sha256}
        (adapter / _BASE_FILE).write_text(json.dumps(weights, indent=2))


if __name__ == "__main__":
    main(sys.argv[1:])
