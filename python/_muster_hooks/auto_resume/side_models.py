"""Saves the models beside a Trainer's own that change, such as a synchronized reference model."""

from __future__ import annotations

from typing import Any

import torch

from muster import Checkpoint, NewCheckpoint
from muster._identity import digest

from .generators import attributes_of
from .joining import Training

_FILE = "side-models.pt"
_SAMPLES_PER_TENSOR = 16


class SideModels:
    """Finds the modules among the attributes of the Trainer and of its callbacks.

    The parameters of a module are saved only if some have changed, and so are its buffers. An
    update through `.data` leaves no trace but the values, so a sample of them decides.
    """

    def __init__(self, trainer: Any) -> None:
        self._trainer = trainer
        self._initial = {name: _sample(tensors) for name, tensors in self._groups().items()}

    def save(self, training: Training, new: NewCheckpoint) -> None:
        """Every rank has to call this, also one whose callbacks have no models."""
        training.write_together(lambda: self._write(new))

    def restore(self, resume: Checkpoint) -> None:
        if not resume.path(_FILE).exists():
            return
        saved = torch.load(resume.path(_FILE), map_location="cpu", weights_only=True)
        for group, tensors in self._groups().items():
            for name, value in saved.get(group, {}).items():
                if name in tensors and tensors[name].shape == value.shape:
                    tensors[name].copy_(value)

    def _write(self, new: NewCheckpoint) -> None:
        if self._trainer.args.process_index != 0:
            return
        groups = self._groups().items()
        changed = {name: it for name, it in groups if _sample(it) != self._initial.get(name)}
        if changed:
            torch.save(changed, new.path(_FILE))

    def _groups(self) -> dict[str, dict[str, Any]]:
        trainer = self._trainer
        # No rank has the whole of a sharded model.
        if trainer.is_fsdp_enabled or trainer.is_deepspeed_enabled:
            return {}
        modules = {
            f"{type(owner).__name__}.{name}": value
            for owner in [trainer, *trainer.callback_handler.callbacks]
            for name, value in attributes_of(owner).items()
            if issubclass(type(value), torch.nn.Module)
        }
        seen = {id(it) for it in [*trainer.model.parameters(), *trainer.model.buffers()]}
        groups = {}
        for path, module in modules.items():
            for kind in ("parameters", "buffers"):
                named = getattr(module, f"named_{kind}")()
                own = {name: it for name, it in named if id(it) not in seen and _is_plain(it)}
                seen.update(map(id, own.values()))
                if own:
                    groups[f"{path}.{kind}"] = {name: it.detach() for name, it in own.items()}
        return groups


def _is_plain(tensor: Any) -> bool:
    if type(tensor) not in (torch.Tensor, torch.nn.Parameter):
        return False
    return tensor.layout == torch.strided and not (tensor.is_meta or tensor.is_quantized)


def _sample(tensors: dict[str, Any]) -> str:
    # An odd distance does not stay in one column.
    samples = (it.reshape(-1)[:: it.numel() // _SAMPLES_PER_TENSOR | 1] for it in tensors.values())
    return digest(repr(it.tolist()) for it in samples)
