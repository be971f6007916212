"""Makes DistributedDataParallel sum the gradients of a resumed training in the same order.

DDP lays out its buckets anew after its first backward pass, in the order in which the gradients
became ready. With three or more ranks, the layout decides the order of the sums, so the first step
after a restart would round differently. A backward pass of zeros in the recorded order gives that
step the final layout, without running the model.
"""

from __future__ import annotations

import json
from functools import partial
from typing import Any

import torch
from torch.nn.parallel import DistributedDataParallel

from . import Checkpoint, NewCheckpoint

_FILE = "gradient-order.json"


class GradientOrder:
    """Every rank has to create this before the first step, with the model that the loop calls."""

    def __init__(self, model: Any, resume: Checkpoint | None) -> None:
        # A dictionary is an ordered set.
        self._names: dict[str, None] = {}
        self._hooks: list[Any] = []
        model = getattr(model, "_orig_mod", model)
        if not _will_rebuild_buckets(model):
            return

        named = model.module.named_parameters()
        ignored = model.parameters_to_ignore
        parameters = {name: it for name, it in named if it.requires_grad and name not in ignored}
        if resume and resume.path(_FILE).exists():
            self._names = dict.fromkeys(json.loads(resume.path(_FILE).read_bytes()))
        if self._names.keys() == parameters.keys():
            _rebuild_buckets(model, [parameters[name] for name in self._names])
            return

        self._names.clear()
        self._hooks = [
            parameter.register_post_accumulate_grad_hook(partial(self._record, name))
            for name, parameter in parameters.items()
        ]

    def finish_step(self) -> None:
        while self._hooks:
            self._hooks.pop().remove()

    def save(self, checkpoint: NewCheckpoint) -> None:
        # DDP gives the order of rank 0 to all ranks.
        if self._names and torch.distributed.get_rank() == 0:
            checkpoint.path(_FILE).write_text(json.dumps(list(self._names)))

    def _record(self, name: str, parameter: Any) -> None:
        # If gradients are accumulated, the last backward pass of the step counts.
        self._names.pop(name, None)
        # DDP would reject dense zeros in place of a sparse gradient.
        if parameter.grad is not None and not parameter.grad.is_sparse:
            self._names[name] = None


def _will_rebuild_buckets(model: Any) -> bool:
    """Also excludes the cases in which a backward pass of zeros would have another effect."""
    if not isinstance(model, DistributedDataParallel) or model.process_group.size() < 3:
        return False
    has_step_in_backward = any(
        getattr(parameter, "_post_accumulate_grad_hooks", None)
        or hasattr(parameter, "_in_backward_optimizers")
        for parameter in model.parameters()
    )
    return (
        hasattr(torch.Tensor, "register_post_accumulate_grad_hook")
        and hasattr(model, "reducer")
        and not (model.find_unused_parameters or model.static_graph or has_step_in_backward)
        and not getattr(model, "_use_python_reducer", False)
    )


def _rebuild_buckets(model: Any, parameters: list[Any]) -> None:
    model.reducer.prepare_for_forward()
    model.reducer.prepare_for_backward([])
    for parameter in parameters:
        torch.autograd.backward(parameter, torch.zeros_like(parameter))
    model.reducer._rebuild_buckets()
    for parameter in parameters:
        parameter.grad = None
