"""Checks all trained weights of a process. Unlike a sample, this waits for their devices."""

from __future__ import annotations

import math

from .samples import trainable
from .snapshots import is_readable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .hooks import Observer


def finiteness(observer: Observer) -> str | None:
    """Returns `finite` or `not_finite`, unless the weights are unknown or cannot be read."""
    torch, sampler = observer.torch, observer.sampler
    groups = [group for it in list(observer.optimizers.values()) for group in it.param_groups]
    parameters = {id(it): it for it in trainable(groups)}.values()
    tensors = [getattr(it, "_local_tensor", it) for it in parameters]
    tensors = [it for it in tensors if it.numel()]
    if sampler is None or not parameters or not all(is_readable(torch, it) for it in tensors):
        return None

    # NaN propagates to the extremes, which need no temporary tensor of the weights' size.
    extremes: dict[Any, list[Any]] = {}
    for tensor in tensors:
        extremes.setdefault((tensor.device, tensor.dtype), []).extend(tensor.detach().aminmax())
    values = [value for group in extremes.values() for value in torch.stack(group).tolist()]

    has_infinity = any(map(math.isinf, values)) and not sampler.has_infinities
    return "not_finite" if has_infinity or any(map(math.isnan, values)) else "finite"
