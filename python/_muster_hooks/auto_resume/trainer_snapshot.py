"""Saves a Trainer's state from a copy in memory, so that the training hardly pauses.

The files are those from which the Trainer resumes, without the tokenizer, the configuration and the
random state. The caller saves the last of these.
"""

from __future__ import annotations

import copy
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import torch
from transformers.trainer import Trainer

from muster import NewCheckpoint
from muster._trainer_files import STATE_FILE

# With Adam, the copy needs three times as much memory.
_MAX_MODEL_BYTES = 128 << 20
_REPLACED_METHODS = (
    "_save_checkpoint",
    "save_model",
    "_save",
    "_save_optimizer_and_scheduler",
    "_save_rng_state",
    "_load_from_checkpoint",
)
_PLAIN_DISTRIBUTIONS = ("NO", "MULTI_CPU", "MULTI_GPU")


def is_possible(trainer: Any) -> bool:
    """Whether rank 0 has the whole state, and the Trainer would save it in its usual way."""
    parameters = list(trainer.model.parameters())
    return (
        all(getattr(type(trainer), it) is getattr(Trainer, it) for it in _REPLACED_METHODS)
        and vars(trainer).keys().isdisjoint(_REPLACED_METHODS)
        and trainer.args.device.type in ("cpu", "cuda")
        and trainer.args.n_gpu <= 1
        and trainer.accelerator.distributed_type.value in _PLAIN_DISTRIBUTIONS
        and not hasattr(trainer.model, "peft_config")
        and all(type(parameter) is torch.nn.Parameter for parameter in parameters)
        and sum(it.numel() * it.element_size() for it in parameters) <= _MAX_MODEL_BYTES
    )


def save(trainer: Any, new: NewCheckpoint, folder: str) -> None:
    if trainer.args.process_index != 0:
        return

    parts = {
        "pytorch_model.bin": trainer.model,
        "optimizer.pt": trainer.optimizer,
        "scheduler.pt": trainer.lr_scheduler,
        "scaler.pt": getattr(trainer.accelerator, "scaler", None),
    }
    states = {
        new.path(f"{folder}/{name}"): _copy(part.state_dict())
        for name, part in parts.items()
        if part is not None
    }
    # The history can be long, and its entries do not change.
    progress = copy.copy(trainer.state)
    progress.log_history = list(progress.log_history)
    progress.stateful_callbacks = _copy(progress.stateful_callbacks)

    executor = ThreadPoolExecutor(1, "muster-save")
    new.wait_for(executor.submit(_write, states, progress, new.path(f"{folder}/{STATE_FILE}")))
    executor.shutdown(wait=False)


def _write(states: dict[Path, Any], progress: Any, progress_path: Path) -> None:
    for path, state in states.items():
        torch.save(state, path)
    progress.save_to_json(str(progress_path))


def _copy(value: Any) -> Any:
    """Like `copy.deepcopy`, but faster, and it moves tensors off their device."""
    if type(value) is torch.Tensor:
        return value.detach().to("cpu", copy=True)
    if isinstance(value, dict):
        # This keeps the type, and the metadata of a module's state.
        copied = copy.copy(value)
        for key, item in value.items():
            copied[key] = _copy(item)
        return copied
    return copy.deepcopy(value)
