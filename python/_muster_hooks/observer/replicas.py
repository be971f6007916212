"""Samples a model that DistributedDataParallel replicates: its weights, inputs and gradients."""

from __future__ import annotations

import math
import sys
import zlib
from collections import UserDict

from .hooks import exclude_from_compiler
from .snapshots import Snapshot

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .hooks import Observer

SAMPLED_WEIGHTS = 8
SAMPLED_GRADIENTS = 3
MAX_INPUTS = 32
# Other communication hooks, such as that of local SGD, may let the replicas differ.
AVERAGING_HOOKS = (".default_hooks", ".powerSGD_hook")


class ReplicaSample:
    """The weights before one step, and the inputs and gradients from there to the next step."""

    def __init__(
        self, observer: Observer, models: list[Any], step: int, is_synchronized: bool
    ) -> None:
        self._observer = observer
        self._step = step
        self._collectives = models[0].process_group._get_sequence_number_for_group()
        self._weights = Snapshot(observer.torch)
        self._inputs = Snapshot(observer.torch)
        self._input_count = 0
        self._gradients: dict[int, Snapshot] = {}
        self._handles: list[Any] = []
        # The method that watches the inputs, and the one that it has replaced.
        self._forwards: tuple[Any, Any] | None = None

        for model in filter(averages_gradients, models if is_synchronized else []):
            for parameter in evenly_chosen(replicated(model), SAMPLED_WEIGHTS):
                self._weights.add(parameter)

        # One of several models, such as a GAN's generator, may rightly see no data.
        if len(observer.parallel_models) == 1 and not uses_compiled_autograd():
            # The gradient of a bias often does not depend on the data.
            matrices = [parameter for parameter in replicated(models[0]) if parameter.dim() > 1]
            for index, parameter in enumerate(evenly_chosen(matrices, SAMPLED_GRADIENTS)):
                self._watch_gradient(index, parameter)
        if not has_compiled():
            self._watch_inputs()

    def _watch_gradient(self, index: int, parameter: Any) -> None:
        def record(gradient: Any) -> None:
            if index not in self._gradients:
                self._gradients[index] = Snapshot(self._observer.torch)
                self._gradients[index].add(gradient)

        # A tensor's hook runs before the gradient is averaged.
        hook = self._observer.guarded(record)
        vars(hook)["__torch_unserializable__"] = True
        self._handles.append(parameter.register_hook(hook))

    def _watch_inputs(self) -> None:
        # A forward hook would become part of the model, which the program may copy or save.
        parallel = self._observer.torch.nn.parallel.DistributedDataParallel
        original = parallel._pre_forward
        record = self._observer.guarded(self._record_input)

        def before_forward(model: Any, /, *inputs: Any, **keywords: Any) -> Any:
            record((inputs, keywords))
            return original(model, *inputs, **keywords)

        exclude_from_compiler(self._observer.torch, before_forward)
        self._forwards = (before_forward, original)
        parallel._pre_forward = before_forward

    def _record_input(self, value: Any) -> None:
        torch = self._observer.torch
        # All ranks may rightly evaluate the same data.
        if not torch.is_grad_enabled() or value is None or isinstance(value, (bool, int, float)):
            return
        self._input_count += 1
        if self._input_count > MAX_INPUTS:
            self._inputs.is_whole = False
        elif isinstance(value, torch.Tensor):
            self._inputs.add(value)
        elif type(value) in (tuple, list):
            for item in value[:MAX_INPUTS]:
                self._record_input(item)
        elif isinstance(value, dict):
            # The methods of a subclass may compute, create or refuse entries.
            self._record_input(list(dict.values(value)))
        elif isinstance(value, UserDict):
            self._record_input(vars(value).get("data"))
        else:
            self._inputs.is_whole = False

    def stop_watching(self) -> None:
        while self._handles:
            self._handles.pop().remove()
        parallel = self._observer.torch.nn.parallel.DistributedDataParallel
        # The program may have replaced the method since.
        if self._forwards is not None and parallel._pre_forward is self._forwards[0]:
            parallel._pre_forward = self._forwards[1]
        # The method refers to this sample, whose buffers would otherwise wait for a collection.
        self._forwards = None

    def is_ready(self) -> bool:
        snapshots = [self._weights, self._inputs, *self._gradients.values()]
        return all(snapshot.is_ready() for snapshot in snapshots)

    def result(self) -> dict[str, Any]:
        """Returns a `muster_health::Sample`."""
        gradients = [part for _, it in sorted(self._gradients.items()) for part in it.parts()]
        return {
            "step": self._step,
            "collectives": self._collectives,
            "weights": fingerprint(self._weights.parts()) if self._weights.is_whole else None,
            "input": checksum(self._inputs.parts()) if self._inputs.is_whole else None,
            "gradient": checksum(gradients),
        }


def replicated(model: Any) -> list[Any]:
    return [parameter for parameter in model._module_parameters if parameter.requires_grad]


def averages_gradients(model: Any) -> bool:
    hooks = [getattr(hook, "__module__", "") for hook, _ in getattr(model, "_comm_hooks", [])]
    return all(module.endswith(AVERAGING_HOOKS) for module in hooks)


def evenly_chosen(items: list[Any], count: int) -> list[Any]:
    """Returns at most `count` items, including the last one."""
    return items[::-1][:: max(1, math.ceil(len(items) / count))]


def fingerprint(parts: list[list[float]]) -> int | None:
    """Rounding errors, as between different processors, change this only slightly."""
    size = sum(sum(map(abs, part)) for part in parts)
    if not 0 < size < math.inf:
        return None
    # The updates of a tensor often add up to zero, so its values get different signs.
    mean = sum(sum(part[::3]) - sum(part[1::3]) + sum(part[2::3]) / 2 for part in parts) / size
    return int(mean * 1e12)


def checksum(parts: list[list[Any]]) -> int | None:
    """Returns None for values that any data could give: only zeros, or some that are not finite."""
    if not 0 < sum(sum(map(abs, part)) for part in parts) < math.inf:
        return None
    return zlib.crc32(str(hash(tuple(map(tuple, parts)))).encode())


def has_compiled() -> bool:
    return bool(getattr(sys.modules.get("torch._dynamo.convert_frame"), "FRAME_COUNTER", 0))


def uses_compiled_autograd() -> bool:
    """A new hook would make it compile the backward pass again."""
    counters = getattr(sys.modules.get("torch._dynamo.utils"), "counters", {})
    return bool(counters.get("compiled_autograd"))
