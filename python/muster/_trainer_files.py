"""The layout of the checkpoints that hold the files of Hugging Face's Trainer."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from transformers import Trainer

from . import Checkpoint, Error
from ._best_model import distribute

FOLDER = "trainer"
STATE_FILE = "trainer_state.json"
_NOT_FOR_LOADING = ("optimizer", "rng_state", "scheduler.")
# Whole models, indexes of shards, adapters, and the folders of FSDP and DeepSpeed.
_WEIGHT_PATTERNS = (
    "*model.safetensors",
    "*model.bin",
    "*.index.json",
    "pytorch_model_fsdp*",
    "global_step*",
)


def folder_of_step(step: int) -> str:
    return f"{FOLDER}/checkpoint-{step}"


def resume_path(resume: Checkpoint | None) -> str | None:
    """Returns the argument for `Trainer.train`."""
    return str(resume.path(folder_of_step(resume.step))) if resume else None


def distribute_best(stored: str, resume: Checkpoint | None, load: Any) -> str:
    """Returns the folder from which `load`, the Trainer's method, can read the best model.

    Without the weights, the Trainer would only warn, and keep those of the last step.
    """
    folder = distribute(stored, resume, skip=_NOT_FOR_LOADING)
    if not folder or not _may_have_weights(Path(folder), load):
        raise Error(
            f"load_best_model_at_end needs the weights in {stored}, but no node of the job has "
            "them; restore that folder on one node, or resume without load_best_model_at_end "
            "to end with the last weights"
        )
    return folder


def _may_have_weights(folder: Path, load: Any) -> bool:
    # A subclass with its own loader may use any file names.
    if getattr(load, "__func__", None) is not Trainer._load_best_model:
        return True
    return any(any(folder.glob(pattern)) for pattern in _WEIGHT_PATTERNS)
