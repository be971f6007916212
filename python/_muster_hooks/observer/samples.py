"""Decides at which steps a training is sampled, and checks that its weights are finite."""

from __future__ import annotations

import math
import os
import sys
import weakref
from collections import deque
from time import monotonic, sleep

from .. import get_ident
from .hooks import nothing
from .replicas import SAMPLED_WEIGHTS, ReplicaSample, evenly_chosen
from .snapshots import Snapshot

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .hooks import Observer

FIRST_STEPS = 4
# Quick steps are looked at this seldom. It is a power of two.
VISIT_STEPS = 64
CPU_INTERVAL_SECONDS = 4.0
DEVICE_INTERVAL_SECONDS = 60.0
KEPT_SAMPLES = 8
# A program may create an optimizer for each step.
MAX_TRAININGS = 32
MAX_MODELS = 4
# How long the end of a process waits for the last copy from a device.
EXIT_WAIT_SECONDS = 2.0
EXIT_POLL_SECONDS = 0.002


class Sampler:
    def __init__(self, observer: Observer) -> None:
        self._observer = observer
        self._pid = os.getpid()
        self._interval = CPU_INTERVAL_SECONDS
        # A new optimizer begins a new training, such as a fold, whose first steps are sampled.
        self._known_optimizers: weakref.WeakSet[Any] = weakref.WeakSet()
        self._trainings = 0
        self._earlier_steps = 0
        # The step and the time of the last sample.
        self._last = (0, 0.0)
        # Snapshots that are not read yet.
        self._checks: deque[tuple[int, Snapshot]] = deque()
        self._replica_samples: deque[ReplicaSample] = deque()
        # The optimizer that was sampled last, and the DDP models that it updates.
        self._optimizer: Any = nothing
        self._models: list[weakref.ref[Any]] = []
        self._at_optimizers_end: weakref.finalize[Any, Any] | None = None
        self._is_synchronized = True
        # Some models fix weights at minus infinity. None before the first sample of an optimizer.
        self.has_infinities: bool | None = None
        self._finite_at: int | None = None
        self._signals: dict[str, Any] = {"samples": []}

    def signals(self) -> dict[str, Any]:
        return dict(self._signals)

    def visit(self, optimizer: Any, step: int, has_closure: bool) -> int:
        """Runs before a step, and returns the next step at which it must run.

        The weights are not sampled after a step, because wrappers exchange them only later.
        """
        self._read_snapshots()
        if self._trainings < MAX_TRAININGS and optimizer not in self._known_optimizers:
            self._known_optimizers.add(optimizer)
            self._trainings += 1
            self._earlier_steps = step - 1

        now = self._observer.progress.time_of(step)
        last_step, last_time = self._last
        steps_in_interval = self._interval * (step - last_step) / max(now - last_time, 1e-9)
        is_due = self._is_due(step, steps_in_interval)
        parameters = trainable(optimizer.param_groups) if is_due else []
        if parameters and optimizer is not self._optimizer():
            self._follow(optimizer, parameters)

        references = self._models if optimizer is self._optimizer() else []
        models: list[Any] = [reference() for reference in references]
        if any(model is None for model in models):
            # Other ranks may not have collected it yet, and would sample more.
            models = []
        # A step after a forward pass under `no_sync` is local on purpose.
        if not has_closure and not all(model.require_forward_param_sync for model in models):
            self._is_synchronized = False

        if parameters:
            self._last = (step, now)
            self._checks.append((step - 1, self._snapshot(parameters)))
            if models:
                sample = ReplicaSample(self._observer, models, step, self._is_synchronized)
                self._replica_samples.append(sample)

        own = step - self._earlier_steps
        # The hook's usual path checks only the first model for local steps.
        needs_visit = self._checks or self._replica_samples or len(models) > 1
        if needs_visit or min(own, steps_in_interval) < VISIT_STEPS:
            return step + 1
        return step + VISIT_STEPS - own % VISIT_STEPS

    def _is_due(self, step: int, steps_in_interval: float) -> bool:
        """Chooses multiples of a power of two, so that ranks meet without communicating."""
        own = step - self._earlier_steps
        power = own & -own
        if own <= FIRST_STEPS or (power == own and self._interval == CPU_INTERVAL_SECONDS):
            return True
        return power >= steps_in_interval

    def _follow(self, optimizer: Any, parameters: list[Any]) -> None:
        parameter = parameters[0]
        self._optimizer = weakref.ref(optimizer)
        self.has_infinities = None
        self._interval = DEVICE_INTERVAL_SECONDS if parameter.is_cuda else CPU_INTERVAL_SECONDS
        # An optimizer inside a function is gone before the process ends.
        if self._at_optimizers_end is not None:
            self._at_optimizers_end.detach()
        # The finalizer would keep a device's memory in use if a parameter refers to the optimizer.
        if parameter.is_cpu or not any(map(may_refer_to_optimizer, parameters)):
            check = self._observer.guarded(self._check_at_end)
            self._at_optimizers_end = weakref.finalize(optimizer, check, optimizer.param_groups)

        mesh = getattr(parameter, "device_mesh", None)
        group = self._observer.group
        spans_group = mesh is not None and group is not None and mesh.size() == group[1]
        is_flat = hasattr(parameter, "_is_flat_param") or hasattr(parameter, "_fsdp_flattened")
        self._signals["is_sharded"] = spans_group or is_flat

        models = owners(parameters, list(self._observer.parallel_models))
        self._models = [weakref.ref(model) for model in models]
        if not models:
            self._observer.model = nothing
        elif models[0] is not self._observer.model():
            self._observer.model = self._models[0]
            self._is_synchronized = True
            distributed = self._observer.torch.distributed
            ranks = distributed.get_process_group_ranks(models[0].process_group)
            self._signals["replica_group"] = {"first": min(ranks), "size": len(ranks)}

    def _snapshot(self, parameters: list[Any]) -> Snapshot:
        snapshot = Snapshot(self._observer.torch)
        for parameter in evenly_chosen(parameters, SAMPLED_WEIGHTS):
            snapshot.add(getattr(parameter, "_local_tensor", parameter))
        return snapshot

    def _check_at_end(self, groups: list[dict[str, Any]]) -> None:
        # A fork has only inherited the finalizer.
        if os.getpid() != self._pid:
            return
        parameters = trainable(groups)
        is_on_host = all(it.is_cpu for it in parameters)
        if not self._may_use_device(parameters):
            parameters = [it for it in parameters if it.is_cpu]
        self._checks.append((self._observer.progress.steps, self._snapshot(parameters)))
        # The reporter can show this at once, although the program may make no further step.
        # Copies from a device are left alone, because a query here could invalidate a capture.
        if is_on_host:
            self._judge_arrived()

    def _may_use_device(self, parameters: list[Any]) -> bool:
        """Whether a finalizer, which Python may call anywhere, can copy from a device."""
        # After an uncaught exception, the device may be stuck or broken.
        if get_ident() != self._observer.progress.thread or hasattr(sys, "last_value"):
            return False
        # The weights are about to be freed, and only their own stream keeps them from being reused.
        cuda = self._observer.torch.cuda
        devices = {it.device for it in parameters if it.is_cuda}
        return all(cuda.current_stream(it) == cuda.default_stream(it) for it in devices)

    def finish(self) -> None:
        """Checks the final weights, without waiting for a device."""
        if self._at_optimizers_end is not None:
            self._at_optimizers_end()
        self._read_snapshots()

    def finish_at_exit(self) -> None:
        """Checks the final weights, and waits for their copy. The limit is for a stuck stream."""
        self.finish()
        deadline = monotonic() + EXIT_WAIT_SECONDS
        while self._checks and monotonic() < deadline and not hasattr(sys, "last_value"):
            sleep(EXIT_POLL_SECONDS)
            self._read_snapshots()

    def _read_snapshots(self) -> None:
        for sample in self._replica_samples:
            sample.stop_watching()
        while self._replica_samples and self._replica_samples[0].is_ready():
            samples = [*self._signals["samples"], self._replica_samples.popleft().result()]
            self._signals["samples"] = samples[-KEPT_SAMPLES:]
        self._judge_arrived()

    def _judge_arrived(self) -> None:
        while self._checks and self._checks[0][1].is_ready():
            self._judge(*self._checks.popleft())

    def _judge(self, step: int, snapshot: Snapshot) -> None:
        parts = snapshot.parts()
        if not parts:
            return
        size = sum(sum(map(abs, part)) for part in parts)
        if self.has_infinities is None:
            self.has_infinities = math.isinf(size)
        if not math.isnan(size) and (self.has_infinities or not math.isinf(size)):
            self._finite_at = step
            self._signals["not_finite"] = None
        elif not self._signals.get("not_finite"):
            self._signals["not_finite"] = {"finite_at": self._finite_at, "found_at": step}


def trainable(groups: list[dict[str, Any]]) -> list[Any]:
    return [it for group in groups for it in group["params"] if it.requires_grad]


def may_refer_to_optimizer(parameter: Any) -> bool:
    """Whether a parameter has a hook or an attribute that may do so."""
    has_hooks = parameter._backward_hooks or parameter._post_accumulate_grad_hooks
    attributes = vars(parameter).values()
    return bool(has_hooks) or not all(isinstance(it, (bool, int, float, str)) for it in attributes)


def owners(parameters: list[Any], models: list[Any]) -> list[Any]:
    """Returns the models with these parameters that share the first one's process group.

    They are in the order of the parameters, and not of `models`, which differs between ranks.
    """
    by_parameter: dict[int, Any] = {}
    for model in models:
        for parameter in getattr(model, "_module_parameters", ()):
            if by_parameter.setdefault(id(parameter), model) is not model:
                # One of the two may be garbage that only some ranks have collected.
                return []
    found = {id(it): it for it in map(by_parameter.get, map(id, parameters)) if it is not None}
    ordered = list(found.values()) if len(found) <= MAX_MODELS else []
    return [model for model in ordered if model.process_group is ordered[0].process_group]
