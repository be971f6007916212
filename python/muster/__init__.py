"""Checkpoints that every rank has acknowledged, for programs that Muster runs.

    resume = muster.init()
    if resume:
        load(resume.path("model.pt"))
    for step in range(resume.step + 1 if resume else 1, steps + 1):
        muster.step(step, loss=train_one_step())
        if step % 100 == 0 or muster.should_save():
            with muster.checkpoint(step) as ckpt:
                if rank == 0:
                    save(ckpt.path("model.pt"))

Every process of the job makes the same calls, from one thread. Outside Muster nothing is resumed,
committed or deleted, and a checkpoint is a plain folder.
"""

from __future__ import annotations

import functools
import math
import os
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, SupportsFloat, TypeVar, cast

from . import _process_groups, _values
from ._connection import Error, Interrupted
from ._copier import resolve_upload
from ._new_checkpoint import DEFAULT_PIN, NewCheckpoint, validate_pin_name
from ._ranks import Ranks
from ._session import _MAX_KEEP, Session
from ._shards import Checkpoint

__all__ = [
    "Checkpoint",
    "Error",
    "NewCheckpoint",
    "checkpoint",
    "init",
    "pin",
    "restartable",
    "should_save",
    "should_stop",
    "step",
    "unpin",
]

# The client is loaded on demand, because every rank imports this module. Its names are not in
# `__all__`, so that `from muster import *` does not replace a script's own `run`.
if TYPE_CHECKING:
    from .client import CommandError as CommandError
    from .client import Job as Job
    from .client import JobFailedError as JobFailedError
    from .client import NotFoundError as NotFoundError
    from .client import Point as Point
    from .client import Run as Run
    from .client import UnreachableError as UnreachableError
    from .client import UsageError as UsageError
    from .client import WaitTimeoutError as WaitTimeoutError
    from .client import run as run
    from .client import runs as runs
else:
    _CLIENT_NAMES = (
        "CommandError",
        "Job",
        "JobFailedError",
        "NotFoundError",
        "Point",
        "Run",
        "UnreachableError",
        "UsageError",
        "WaitTimeoutError",
        "run",
        "runs",
    )

    def __getattr__(name: str) -> object:
        if name not in _CLIENT_NAMES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from . import client

        return getattr(client, name)

    def __dir__() -> list[str]:
        return [*globals(), *_CLIENT_NAMES]


_MAX_NAME_CHARS = 200
# A requested checkpoint waits for the evaluation that follows its step.
_AUTOMATIC_TIMEOUT_SECONDS = 3600
_Function = TypeVar("_Function", bound=Callable[..., Any])
_session: Session | None = None
_is_restartable = False


def init(
    folder: str | os.PathLike[str] = "checkpoints",
    *,
    name: str | None = None,
    upload: str | os.PathLike[str] | None = None,
    replicate: bool = False,
    every: float | None = None,
    keep: int = 3,
    max_bytes: int | None = None,
    timeout: float = 600,
    hang_after: float | None = None,
    pause_within: float = 10,
) -> Checkpoint | None:
    """Joins the job. Returns the checkpoint to resume from, once all ranks have verified it.

    Args:
        folder: Where checkpoints are written. Each job uses a subfolder `JOB-UID`, such as
            `train-38a635ae`, so jobs can share the folder. Without `upload` or `replicate`, all
            nodes should share it, unless it is in the nodes' copy of the job's folder.
        name: Identifies this training among those that one job runs in turn. By default, its
            command and variables do.
        upload: A shared folder or `s3://bucket/prefix` to which checkpoints are uploaded in the
            background, from the nodes' own disks. Defaults to the variable
            `MUSTER_CHECKPOINT_UPLOAD`.
        replicate: Whether each node has its own `folder`, so that checkpoints must be copied
            between the nodes. That is always so in the nodes' copy of the job's folder.
        every: Seconds after a checkpoint at which `should_save` asks for the next one. By default,
            it does not ask on a schedule. After two failures without an exception, such as lost
            nodes, it asks sooner if that loses less time: after
            `sqrt(2 * pause for a checkpoint * time between failures)`, and at least 0.5 s.
        keep: How many checkpoints are kept, from 1 to 100.
        max_bytes: The maximum total size of the kept checkpoints. By default, there is no limit.
            The latest is always kept, and the one being written needs additional space.
        timeout: Seconds that a checkpoint waits for its futures, and for its slowest rank.
        hang_after: Seconds without a step after which the gang is restarted. By default, hangs
            are not detected.
        pause_within: Seconds in which a `restartable` function has to notice a failure elsewhere.

    Returns:
        The checkpoint to resume from, or `None` if the training starts from the beginning.

    Raises:
        Error: The folder cannot be created, or the job has checkpoints and none is intact.
    """
    if _has_own_session():
        raise Error("muster.init() was called before; call it once in each process")
    if name is not None and not (isinstance(name, str) and 0 < len(name) <= _MAX_NAME_CHARS):
        raise ValueError(f"name is {name!r}; it has to be 1 to {_MAX_NAME_CHARS} characters")
    if not 1 <= keep <= _MAX_KEEP:
        raise ValueError(f"keep is {keep}; it has to be from 1 to {_MAX_KEEP}")
    if max_bytes is not None and max_bytes <= 0:
        raise ValueError(f"max_bytes is {max_bytes}; it has to be more than 0")
    settings = {
        "upload": resolve_upload(upload, Path(folder)),
        "replicate": replicate,
        "keep": keep,
        "max_bytes": None if max_bytes is None else int(max_bytes),
        "every": _milliseconds("every", every),
        "timeout": _milliseconds("timeout", timeout),
        "hang_after": _milliseconds("hang_after", hang_after),
        "pause_within": _milliseconds("pause_within", pause_within if _is_restartable else None),
    }
    return _join(Session(Path(folder).absolute(), settings), name)


def _join_automatically(
    folder: str, name: str | None, ranks: Ranks, *, every: float, keep: int, chooses_interval: bool
) -> tuple[Session, Checkpoint | None]:
    """Takes the place of `init` for `--auto-resume`."""
    settings = {
        "upload": resolve_upload(None, Path(folder)),
        "replicate": False,
        "keep": keep,
        "max_bytes": None,
        "every": _milliseconds("every", every),
        "has_automatic_interval": chooses_interval,
        "timeout": _milliseconds("timeout", _AUTOMATIC_TIMEOUT_SECONDS),
    }
    session = Session(Path(folder).absolute(), settings, is_automatic=True)
    return session, _join(session, name, ranks)


def _join(session: Session, name: str | None, ranks: Ranks | None = None) -> Checkpoint | None:
    global _session
    if _session is not None:
        _session.leave()
    _session = session
    try:
        return session.join(name, ranks)
    except Exception:
        session.close()
        _session = None
        raise


def _has_own_session() -> bool:
    """Whether the script itself has joined the job."""
    return _session is not None and not _session.is_automatic


def restartable(train: _Function) -> _Function:
    """Calls the function again after another replica fails, instead of restarting this process.

    The function must create its process group and its model, and call `init`. Anything that was
    loaded before the first call stays in memory.
    """

    @functools.wraps(train)
    def run(*args: Any, **kwargs: Any) -> Any:
        global _session, _is_restartable
        if _has_own_session():
            raise Error("muster.init() was called before; call it in one restartable function only")
        _is_restartable, original_hook = True, sys.excepthook
        _process_groups.leave_aborts_to_muster()
        while True:
            try:
                result = train(*args, **kwargs)
                if _session is not None:
                    _session.saver.wait()
                return result
            except Interrupted:
                pass
            except Exception as error:
                if _session is None or not _session.report_failure(error):
                    raise
                traceback.print_exc()
            # Pause outside the handler, whose traceback would keep the model alive.
            _require_session().pause()
            _session, sys.excepthook = None, original_hook

    return cast(_Function, run)


def step(number: int, **values: SupportsFloat) -> None:
    """Reports a finished step. Its values, such as `loss=`, become the job's curves.

    Steps count up across epochs; the first one that goes backwards gets a warning. Passing a
    tensor as a value reads the tensor, which waits for the GPU.

    A program that needs no checkpoints may call this without `init`.
    """
    number = _validate_step(number)
    batches = _values.split({name: _format_value(value) for name, value in values.items()})
    if _session and not _session.is_automatic:
        _session.step(number, batches.pop(0) if batches else {})
    for batch in batches:
        _values.report(number, batch)


def _format_value(value: SupportsFloat) -> str:
    # torch warns if a tensor that is part of a graph is converted.
    detach = getattr(value, "detach", None)
    return f"{float(detach() if detach else value):.6g}"


def should_save() -> bool:
    """Whether to save the step that was just reported. All ranks get the same answer.

    A checkpoint is requested by `every`, `muster checkpoints save`, a suspension, a drain, a
    preemption, and the job's time limit.
    """
    return _require_session().should_save


def should_stop() -> bool:
    """Whether the job is being suspended or evicted, and has finished saving.

    The program should then exit. One that continues gets SIGTERM 2 s later.
    """
    return _require_session().should_stop()


@contextmanager
def checkpoint(step: int) -> Iterator[NewCheckpoint]:
    """Writes this process's shard, which may be empty. The checkpoint needs those of all ranks.

    Use it in a `with` statement, after any step. Every process must enter the block, even one
    that writes nothing.

    The block waits for the commit, unless a rank has passed a future to `ckpt.wait_for` or has
    written a large shard. Then the training continues, and `ckpt.committed`, the next block and
    the exit of the process wait.

    An exception in the block aborts the checkpoint for all ranks, and is raised as usual.
    A second block at the same step creates a newer checkpoint, which also has the files of the
    first that it did not write again.
    """
    yield from _require_session().save(_validate_step(step))


def pin(step: int, name: str = DEFAULT_PIN) -> None:
    """Exempts the newest kept checkpoint of a step from `keep` and `max_bytes`.

    A name holds one checkpoint, so it moves here from the one that had it. Only the call of rank 0
    takes effect.

    Raises:
        Error: The step has no kept checkpoint, or the job has too many pins.
    """
    _require_session().saver.pin_step(_validate_step(step), validate_pin_name(name))


def unpin(name: str = DEFAULT_PIN) -> None:
    """Removes a pin, if it exists. `keep` and `max_bytes` then apply to its checkpoint again."""
    _require_session().saver.pin(None, validate_pin_name(name))


def _require_session() -> Session:
    if _session is None:
        raise Error("call muster.init() first")
    return _session


def _validate_step(number: int) -> int:
    if number < 0:
        raise ValueError(f"the step is {number}; steps count up from 0 or 1")
    return int(number)


def _milliseconds(name: str, seconds: float | None) -> int | None:
    if seconds is None:
        return None
    if not 0 < seconds < math.inf:
        raise ValueError(f"{name} is {seconds}; it has to be a number of seconds above 0")
    return math.ceil(seconds * 1000)
