"""The hooks in torch. They run in the program's threads, so they do little and never raise."""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]
import os
import sys
import weakref
from time import monotonic

from .. import get_ident, load, report_failure, settings
from .place import BackwardCalls

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from .samples import Sampler

KEPT_STEPS = 1024
MAX_FOLLOWERS = 4096
OLDEST_TORCH = (2, 3)
# From this version on, Flight Recorder is known to be on by default.
RECORDING_TORCH = (2, 16)

# Further signals, which the attachments of the frameworks set.
facts: dict[str, Any] = {}
_observer: Observer | None = None


def check_weights() -> str | None:
    """Tells the module `muster` whether the weights that it is about to save are finite."""
    if _observer is None or _observer.is_off:
        return None
    try:
        finiteness: str | None = load("observer.weights").finiteness(_observer)
    except Exception as error:
        if is_from_signal_handler(error):
            raise
        report_failure("weights", error)
        return None
    return finiteness


def note_step(step: int) -> None:
    """Records a step as the framework counts it, for `muster_health::FrameworkSteps`."""
    steps = facts.get("framework_steps")
    first = step - 1
    if steps and not steps["has_ended"] and step >= steps["last"]:
        first = steps["first"]
    # The reporter's thread may be reading the earlier one.
    facts["framework_steps"] = {"first": max(first, 0), "last": step, "has_ended": False}


def note_end_of_training(*_: Any, **__: Any) -> None:
    if steps := facts.get("framework_steps"):
        facts["framework_steps"] = {**steps, "has_ended": True}


class UnsupportedVersion(Exception):
    """This version of torch lacks the hooks."""


def nothing() -> None:
    """Stands for a weak reference whose object is gone."""


class Progress:
    """The steps of this process. The hooks write it, and the reporter's thread reads it."""

    def __init__(self) -> None:
        self.thread = get_ident()
        self.steps = 0
        # When step N began, at index N modulo `KEPT_STEPS`.
        self.times = [monotonic()] * KEPT_STEPS

    def time_of(self, step: int) -> float:
        return self.times[step % KEPT_STEPS]


class Observer:
    """Stays dormant until the process joins a process group or makes a step."""

    def __init__(self, torch: Any) -> None:
        self.torch = torch
        self.parallel_models: weakref.WeakSet[Any] = weakref.WeakSet()
        self.reset()

    def reset(self) -> None:
        """Forgets the parent's training in a fork, which has no reporting thread."""
        self.progress = Progress()
        self.backward_calls = BackwardCalls()
        self._is_reporting = False
        self.sampler: Sampler | None = None
        # The rank and the size of the default process group, also after it has been destroyed.
        self.group: tuple[int, int] | None = None
        self.is_off = False
        # The optimizer whose calls count as steps, and the step at which each other one last ran.
        self.leader: Callable[[], Any] = nothing
        self._followers: dict[int, int] = {}
        # All optimizers that have made a step, by their ids.
        self.optimizers: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
        # While this is false, every step is visited.
        self.may_have_changed_weights = False
        # Until this step, the leader's calls need only be counted.
        self.next_visit = 0
        # The first DistributedDataParallel model whose weights the leader updates.
        self.model: Callable[[], Any] = nothing

    def guarded(self, function: Callable[..., None]) -> Callable[..., None]:
        """Returns a hook that turns the observation off instead of raising."""
        is_compiling = self.torch.compiler.is_compiling

        def hook(*arguments: Any) -> None:
            # A graph that torch.compile traces must not contain or depend on the observation.
            if is_compiling() or self.is_off:
                return
            try:
                function(*arguments)
            except Exception as error:
                if is_from_signal_handler(error):
                    raise
                self.is_off = True
                report_failure("torch", error)

        exclude_from_compiler(self.torch, hook)
        return hook

    def _start_reporting(self) -> None:
        if not self._is_reporting:
            self._is_reporting = True
            self.progress = Progress()
            load("observer.reporter").Reporter(self, self.progress).start()

    def join_group(self, group: Any) -> None:
        if group is not None:
            self.group = (group.rank(), group.size())
            self._start_reporting()
            # Samples from an earlier group cannot be compared with those of its new members.
            if self.sampler is not None:
                self.sampler.finish()
            self.sampler, self.model, self.next_visit = None, nothing, 0

    def add_module(self, parent: Any, _name: str, _module: Any) -> None:
        if isinstance(parent, self.torch.nn.parallel.DistributedDataParallel):
            self.parallel_models.add(parent)

    def step_hook(self) -> Callable[[Any, Any, Any], None]:
        """Returns the hook that precedes each step. Its usual path makes as few calls as it can."""
        is_compiling = self.torch.compiler.is_dynamo_compiling
        visit = self.guarded(self._visit)

        def hook(optimizer: Any, arguments: Any, keywords: Any) -> None:
            if is_compiling():
                return
            progress, model = self.progress, self.model()
            step = progress.steps + 1
            is_ordinary = model is None or getattr(model, "require_forward_param_sync", True)
            if step < self.next_visit and optimizer is self.leader() and is_ordinary:
                progress.times[step % KEPT_STEPS] = monotonic()
                progress.steps = step
            else:
                closure = arguments[1] if len(arguments) > 1 else keywords.get("closure")
                visit(optimizer, closure is not None)

        exclude_from_compiler(self.torch, hook)
        return hook

    def _visit(self, optimizer: Any, has_closure: bool) -> None:
        self._start_reporting()
        settings.note_step()
        self.optimizers[id(optimizer)] = optimizer
        if not self.may_have_changed_weights:
            self.may_have_changed_weights = has_closure or may_change_weights(optimizer)
        progress = self.progress
        may_nest = (
            sum(hasattr(vars(it).get("step"), "hooked") for it in type(optimizer).__mro__) > 1
        )
        if (may_nest and is_nested(optimizer)) or not self._leads(optimizer):
            return

        step = progress.steps + 1
        progress.times[step % KEPT_STEPS] = monotonic()
        progress.steps = step
        progress.thread = get_ident()
        if self.sampler is None:
            self.sampler = load("observer.samples").Sampler(self)
        next_visit = self.sampler.visit(optimizer, step, has_closure)
        self.next_visit = next_visit if self.may_have_changed_weights and not may_nest else 0

    def _leads(self, optimizer: Any) -> bool:
        """Several optimizers may make one step. One that is called twice in a row takes over."""
        leader = self.leader()
        if optimizer is leader:
            return True
        key, steps = id(optimizer), self.progress.steps
        has_room = len(self._followers) < MAX_FOLLOWERS
        if leader is not None and self._followers.get(key) != steps and has_room:
            self._followers[key] = steps
            return False
        self._followers.clear()
        self.leader = weakref.ref(optimizer)
        return True


def may_change_weights(optimizer: Any) -> bool:
    """torch's optimizers skip a parameter without a gradient. Others may need none."""
    is_plain = type(optimizer).__module__.startswith("torch.optim.")
    # The optimizer's own hooks run after this one, and may supply the gradients.
    if not is_plain or optimizer._optimizer_step_pre_hooks:
        return True
    return any(it.grad is not None for group in optimizer.param_groups for it in group["params"])


def is_nested(optimizer: Any) -> bool:
    """Whether the hook runs for a subclass's call of `super().step()`."""
    frame = sys._getframe().f_back
    wrappers = 0
    while frame is not None:
        code = frame.f_code
        if code.co_name == "wrapper" and code.co_filename.endswith("/optim/optimizer.py"):
            wrappers += frame.f_locals.get("self") is optimizer
        frame = frame.f_back
    return wrappers > 1


def is_from_signal_handler(error: Exception) -> bool:
    """Any other error is the observation's, even if an object of the program has raised it."""
    handlers = [getattr(_signal.getsignal(it), "__code__", None) for it in _signal.valid_signals()]
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        interrupted, trace = trace.tb_frame, trace.tb_next
        # A handler that is no function, or has been replaced, is known by its argument.
        is_given_frame = any(it is interrupted for it in trace.tb_frame.f_locals.values())
        if is_given_frame or trace.tb_frame.f_code in handlers:
            return True
    return False


def exclude_from_compiler(torch: Any, function: Callable[..., Any]) -> None:
    """Keeps torch.compile from compiling a function that uncompiled code calls, and its callees."""
    frames = torch._C._dynamo.eval_frame
    if hasattr(frames, "set_code_exec_strategy"):
        skip = frames._FrameAction.SKIP
        frames.set_code_exec_strategy(function.__code__, frames._FrameExecStrategy(skip, skip))


def attach(torch: Any) -> None:
    global _observer
    version = tuple(int(part) for part in str(torch.__version__).split(".")[:2])
    if version < OLDEST_TORCH:
        raise UnsupportedVersion
    _observer = observer = Observer(torch)
    os.register_at_fork(after_in_child=observer.reset)

    # `torch.optim` does not keep its submodules as attributes.
    optimizers = sys.modules["torch.optim.optimizer"]
    optimizers.register_optimizer_step_pre_hook(observer.step_hook())
    if not torch.distributed.is_available():
        return

    modules = torch.nn.modules.module
    modules.register_module_module_registration_hook(observer.guarded(observer.add_module))
    # No public hook tells that the default group exists.
    groups = torch.distributed.distributed_c10d
    update, join = groups._update_default_pg, observer.guarded(observer.join_group)

    def update_default_group(group: Any) -> None:
        update(group)
        join(group)

    groups._update_default_pg = update_default_group
    record_backward_calls(observer)
    if version < RECORDING_TORCH:
        record_collectives(observer, groups)


def record_backward_calls(observer: Observer) -> None:
    """Notes the line of each backward pass, which the collectives of autograd's threads lack."""
    autograd, cuda = observer.torch.autograd, observer.torch.cuda
    # This returns before the pass begins, so the hook is in none of the program's stacks.
    prepare = autograd._make_grads
    note = observer.guarded(lambda frame: observer.backward_calls.note(frame))

    def make_gradients(*arguments: Any, **keywords: Any) -> Any:
        # On a CPU, the pass runs in the thread that calls it.
        if observer.group is not None and cuda.is_initialized():
            note(sys._getframe(1))
        return prepare(*arguments, **keywords)

    exclude_from_compiler(observer.torch, make_gradients)
    autograd._make_grads = make_gradients


def record_collectives(observer: Observer, groups: Any) -> None:
    """Turns Flight Recorder on just before a group is made, so that the program's choice wins."""
    create = groups._new_process_group_helper
    turn_on = observer.guarded(
        lambda: load("observer.collectives").turn_recorder_on(observer.torch)
    )

    def create_group(*arguments: Any, **keywords: Any) -> Any:
        turn_on()
        return create(*arguments, **keywords)

    groups._new_process_group_helper = create_group
