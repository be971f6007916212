"""Checks all trained weights of a process. Unlike a sample, this waits for their devices."""

from __future__ import annotations

import math

from .samples import trainable
from .snapshots import is_readable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .hooks import Observer

# The square of a greater weight is infinite in float32, and so are the loss and the gradients'
# norm. A training can stay in that state for many checkpoints, none of which is a way back.
MAX_WEIGHT = 2.0**64


def finiteness(observer: Observer) -> str | None:
    """Returns `finite` or `not_finite`, unless the weights are unknown or cannot be read."""
    torch, sampler = observer.torch, observer.sampler
    groups = [group for it in list(observer.optimizers.values()) for group in it.param_groups]
    parameters = {id(it): it for it in trainable(groups)}.values()
    tensors = [getattr(it, "_local_tensor", it) for it in parameters]
    tensors = [it for it in tensors if it.numel()]
    # torch cannot compare values of eight bits or fewer.
    is_known = all(is_readable(torch, it) and it.element_size() > 1 for it in tensors)
    if sampler is None or not parameters or not is_known:
        return None

    # NaN propagates to the extremes. Unlike `aminmax`, these never copy a tensor.
    extremes: dict[Any, list[Any]] = {}
    for tensor in map(torch.Tensor.detach, tensors):
        found = extremes.setdefault((tensor.device, tensor.dtype), [])
        found += [tensor.amin(), tensor.amax()]
    values = [value for group in extremes.values() for value in torch.stack(group).tolist()]

    # A mask may hold the least finite value, so a great negative one proves nothing.
    overflows = any(value >= MAX_WEIGHT or math.isinf(value) for value in values)
    has_diverged = any(map(math.isnan, values)) or (overflows and not sampler.has_infinities)
    return "not_finite" if has_diverged else "finite"
