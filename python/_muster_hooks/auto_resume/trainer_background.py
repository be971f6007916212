"""Lets a Trainer's own save hand its large files to a `BackgroundWriter`.

The tokenizer and the random state are left out. The caller saves the latter.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import torch
from transformers import PreTrainedModel
from transformers.trainer import Trainer

from muster._patches import replaced

from .background import BackgroundWriter

_PLAIN_DISTRIBUTIONS = ("NO", "MULTI_CPU", "MULTI_GPU")
_MODEL_METHODS = ("save_model", "_save", "_load_from_checkpoint")
_STATE_METHODS = ("_save_optimizer_and_scheduler", "_save_rng_state")
# Their versions of `_save_checkpoint` add files, and read none that the Trainer has written.
_KNOWN_PACKAGES = ("transformers", "trl")


def obstacle(trainer: Any) -> str | None:
    """Says why the Trainer has to write all files itself. All ranks get the same answer."""
    args = trainer.args
    if trainer.accelerator.distributed_type.value not in _PLAIN_DISTRIBUTIONS:
        return f"its state is sharded with {trainer.accelerator.distributed_type.value}"
    if args.device.type not in ("cpu", "cuda") or args.n_gpu > 1:
        return "it uses DataParallel, or a device other than a CPU or a CUDA GPU"

    savers = [kind for kind in type(trainer).__mro__ if "_save_checkpoint" in vars(kind)]
    is_known = all(kind.__module__.partition(".")[0] in _KNOWN_PACKAGES for kind in savers)
    if not is_known or "_save_checkpoint" in vars(trainer) or _overrides(trainer, _STATE_METHODS):
        return f"{type(trainer).__name__} saves in its own way"
    return None


def _overrides(trainer: Any, methods: tuple[str, ...]) -> bool:
    return any(
        name in vars(trainer) or getattr(type(trainer), name) is not getattr(Trainer, name)
        for name in methods
    )


@contextmanager
def writing_with(writer: BackgroundWriter, trainer: Any) -> Iterator[None]:
    """Within the block, only rank 0 writes files in `_save_checkpoint`."""
    is_first = trainer.args.process_index == 0

    def save_model(folder: str, **_: Any) -> None:
        if is_first:
            Path(folder).mkdir(parents=True, exist_ok=True)
            writer.save(trainer.model.state_dict(), Path(folder, "pytorch_model.bin"))
            if isinstance(trainer.model, PreTrainedModel):
                trainer.model.config.to_json_file(Path(folder, "config.json"))

    def save_optimizer(folder: str) -> None:
        if is_first:
            writer.save(trainer.optimizer.state_dict(), Path(folder, "optimizer.pt"))
            writer.save(trainer.lr_scheduler.state_dict(), Path(folder, "scheduler.pt"))

    def save_progress(path: str) -> None:
        # The history can be long, and its entries do not change.
        progress = copy.copy(trainer.state)
        progress.log_history = list(progress.log_history)
        progress.stateful_callbacks = copy.deepcopy(progress.stateful_callbacks)
        writer.add(lambda: type(progress).save_to_json(progress, path))

    with ExitStack() as stack:
        stack.enter_context(replaced(trainer.state, save_to_json=save_progress))
        stack.enter_context(replaced(trainer, _save_optimizer_and_scheduler=save_optimizer))
        stack.enter_context(replaced(trainer, _save_rng_state=lambda *_: None))
        if _has_plain_model(trainer):
            stack.enter_context(replaced(trainer, save_model=save_model))
        elif not hasattr(trainer.model, "peft_config"):
            writer.explain_pause("its weights are saved in their own way")
        yield


def _has_plain_model(trainer: Any) -> bool:
    """An adapter, which is small, and a quantized model have formats of their own."""
    model = trainer.model
    return not (
        _overrides(trainer, _MODEL_METHODS)
        or hasattr(model, "peft_config")
        or any(type(it) is not torch.nn.Parameter for it in model.parameters())
    )
