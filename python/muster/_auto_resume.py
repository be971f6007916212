"""Joins the job for a training whose script does not call Muster (`--auto-resume`).

docs/development/adr/0090-auto-resume.md explains the design.
"""

from __future__ import annotations

import json
import os
import pickle
import re
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from . import (
    Checkpoint,
    Error,
    NewCheckpoint,
    _has_own_session,
    _join_automatically,
    _require_session,
    checkpoint,
)
from ._best_model import distribute, process_group, values_of_all_ranks
from ._callbacks import BEST_PIN
from ._connection import Connection, Refused
from ._description import read_description
from ._diagnosis import describe
from ._identity import portable_path
from ._ranks import Ranks

FOLDER_VARIABLE = "MUSTER_CHECKPOINT_FOLDER"
EVERY_VARIABLE = "MUSTER_CHECKPOINT_EVERY"
_RECORD_FILE = "auto-resume.json"
_KEEP = 2
# Saving then takes 0.4 % of the time, unless that would risk more than the longest interval.
_INTERVAL_PER_PAUSE = 250
_MIN_INTERVAL_SECONDS = 2.0
_MAX_INTERVAL_SECONDS = 1800.0
_MAX_NOTICE_CHARS = 200


@dataclass(frozen=True)
class Facts:
    """What tells a training from the others of its process. All but `folder` are digests."""

    model: str
    data: str
    settings: str
    folder: str


@dataclass
class Record:
    """What each checkpoint says about its training."""

    facts: Facts
    call: int
    """How many trainings the process had begun before."""
    is_finished: bool = False
    interval: float = _MIN_INTERVAL_SECONDS
    best_name: str = ""
    """The name of the script's best model, of which `best_copy` is the pinned copy."""
    best_copy: str = ""

    @staticmethod
    def load(resume: Checkpoint) -> Record | None:
        if not resume.path(_RECORD_FILE).exists():
            return None
        fields = json.loads(resume.path(_RECORD_FILE).read_bytes())
        return Record(**{**fields, "facts": Facts(**fields["facts"])})


class _SaveFailed(Exception):
    """The framework could not write its files in some rank."""


class _Process:
    """The trainings that this process has begun."""

    calls = 0
    joins = 0
    first_number = 0
    is_training = False
    notices: frozenset[str] = frozenset()


class Training:
    """A training that has joined the job."""

    def __init__(self, resume: Checkpoint | None, record: Record) -> None:
        self.resume = resume
        self.record = record
        self._session = _require_session()
        self.folder = self._session.folder
        self._fixed_interval = _fixed_interval()
        self._pause: float | None = None
        self._set_interval()

    def finish_step(self, number: int) -> bool:
        """Returns whether a checkpoint is requested. The observer reports the curves."""
        self._session.step(number, {})
        return self._session.should_save

    @contextmanager
    def save(self, step: int, *, is_finished: bool) -> Iterator[NewCheckpoint]:
        """The caller writes the framework's files in the block, through `write_together`."""
        try:
            with checkpoint(step) as new:
                new._prefers_background = not is_finished
                started = time.monotonic()
                yield new
                self._adapt_interval(time.monotonic() - started)
                self.record.is_finished = is_finished
                if self._session.ranks.rank == 0:
                    new.path(_RECORD_FILE).write_text(json.dumps(asdict(self.record)))
        except _SaveFailed as failure:
            # The script must not fail because of a save that it did not ask for.
            _notify(f"--auto-resume could not save, and the training goes on: {failure}")
            self.record.interval = min(2 * self.record.interval, _MAX_INTERVAL_SECONDS)
            self._set_interval()

    def write_together(self, write: Callable[[], None]) -> None:
        """Returns once all ranks have written, and leaves the block of `save` if any has failed."""
        failure = None
        try:
            write()
        except _SaveFailed:
            # All ranks have left a nested call.
            raise
        except Exception as error:
            failure = describe(error)
        if failure := next(filter(None, values_of_all_ranks(failure)), None):
            raise _SaveFailed(failure)

    def save_rank_state(self, new: NewCheckpoint, state: dict[str, Any]) -> None:
        new.path(_rank_file(self._session.ranks.rank)).write_bytes(pickle.dumps(state))

    def load_rank_state(self) -> dict[str, Any]:
        """A rank that is new to the gang gets that of rank 0, without its random state."""
        assert self.resume
        own = self.resume.path(_rank_file(self._session.ranks.rank))
        source = own if own.exists() else self.resume.path(_rank_file(0))
        state: dict[str, Any] = pickle.loads(source.read_bytes())
        return state if source == own else {**state, "random": {}}

    def pin_best(self, new: NewCheckpoint, copy: Path, name: str) -> None:
        self.record.best_copy, self.record.best_name = str(copy), name
        new.pin(BEST_PIN)

    def restore_best(self, path: str) -> None:
        """Puts the script's best model back. Every rank has to call this.

        Its node may be lost, or a better model from after the checkpoint may have displaced it.
        """
        is_first = self._session.ranks.rank == 0
        if values_of_all_ranks(os.path.exists(path))[0]:
            return
        is_pinned = Path(path).name == self.record.best_name
        copy = is_pinned and distribute(self.record.best_copy, self.resume)
        if not copy:
            self._session.ranks.warn(f"no node of the job has the best model so far, {path}")
        elif is_first:
            copy_whole(Path(copy), Path(path))

    def _adapt_interval(self, pause: float) -> None:
        # Any one save may have met a busy disk, so the shorter of the last two counts.
        interval = _INTERVAL_PER_PAUSE * min(pause, self._pause or pause)
        self._pause = pause
        self.record.interval = min(max(interval, _MIN_INTERVAL_SECONDS), _MAX_INTERVAL_SECONDS)
        self._set_interval()

    def _set_interval(self) -> None:
        if self._session.ranks.rank == 0:
            self._session.set_interval(self._fixed_interval or self.record.interval)


def may_attach() -> bool:
    """A script that has joined the job itself keeps control of its checkpoints."""
    if _Process.is_training:
        refuse("a training within another one is not supported")
    return not (_Process.is_training or _has_own_session())


@contextmanager
def join(facts: Facts, ranks: Ranks) -> Iterator[Training | None]:
    """Finds the checkpoints of a training. Every rank has to call this; rank 0's facts count."""
    record = Record(facts, _Process.calls)
    _Process.calls += 1
    try:
        training = _find(record, ranks)
    except Refused as refusal:
        refuse(str(refusal))
        training = None

    _Process.is_training = True
    try:
        yield training
    finally:
        _Process.is_training = False


def _find(own: Record, ranks: Ranks) -> Training | None:
    """Tries the job's trainings in order, because a script may skip those that have finished."""
    folder = os.environ.get(FOLDER_VARIABLE) or "checkpoints"
    every = _fixed_interval() or _MIN_INTERVAL_SECONDS
    others: list[str] = []
    while True:
        # The coordinator tells a job's programs apart, so the first training needs no name.
        name = f"auto-{_Process.first_number}-{_Process.joins + 1}" if _Process.joins else None
        session, resume = _join_automatically(folder, name, ranks, every=every, keep=_KEEP)
        if not session.selection or not session.is_connected:
            return None
        _Process.joins += 1
        _Process.first_number = _Process.first_number or session.selection.number

        if not resume:
            if others:
                ranks.warn(
                    "this training starts from the beginning, because the job's checkpoints "
                    f"belong to others: {'; '.join(others[-3:])}"
                )
            return Training(None, own)

        saved = Record.load(resume)
        has_other_command, has_ended = _compare_programs(resume, session.selection.identity)
        is_continued = saved and _continues(own, saved, has_other_command, has_ended)
        if values_of_all_ranks(is_continued)[0] and saved:
            which = f"training {own.call + 1} of this process" if own.call else "the training"
            note = " (its earlier end)" if saved.is_finished else ""
            ranks.warn(f"{which} continues after step {resume.step}{note}")
            return Training(resume, Record(**{**vars(saved), "facts": own.facts, "call": own.call}))
        others.append(f"{resume.folder.parent.name} {_describe_difference(own, saved)}")


def _compare_programs(resume: Checkpoint, identity: dict[str, Any]) -> tuple[bool, bool]:
    """Returns whether the checkpoint is from another command, and whether that ran to its end."""
    description = read_description(resume.folder)
    if not description:
        return False, False
    has_other_command = description["training"]["commandDigest"] != identity["command_digest"]
    return has_other_command, description.get("finished", False)


def _continues(own: Record, saved: Record, has_other_command: bool, has_ended: bool) -> bool:
    """Facts may differ between starts, for example with a timestamp or a split without a seed.

    That is tolerated only for a training that the script cannot have skipped.
    """
    if own.facts == saved.facts:
        return True
    may_be_skipped = saved.is_finished and not has_ended
    if own.call != saved.call or own.facts.model != saved.facts.model or may_be_skipped:
        return False
    has_same_folder = own.facts.folder == saved.facts.folder
    if has_other_command or saved.is_finished:
        return has_other_command or has_same_folder
    has_same_settings = own.facts.settings == saved.facts.settings
    return own.facts.data == saved.facts.data or (has_same_folder and has_same_settings)


def _describe_difference(own: Record, saved: Record | None) -> str:
    if not saved:
        return "was saved without --auto-resume"
    names = [name for name, value in vars(own.facts).items() if value != getattr(saved.facts, name)]
    return f"differs in its {' and '.join(names)}"


def find_ranks(rank: int, size: int, local_rank: int) -> Ranks | None:
    """Checks the framework's view against the job's: all processes have to train together."""
    given = Ranks.from_environment()
    replicas = int(os.environ["MUSTER_GANG_SIZE"])
    group = process_group()
    if group and group.get_world_size() != size:
        refuse("only some of the job's processes take part in it")
        return None
    if given.size == size:
        return given
    # The framework has started the other processes of each replica itself.
    if given.local_size == 1 and size % replicas == 0:
        return Ranks(rank, size, local_rank, size // replicas)
    refuse(f"the job has {given.size} processes, but this training has {size}")
    return None


def is_supported(name: str, version: str, oldest: tuple[int, int], needs: dict[Any, str]) -> bool:
    """`needs` has the private attributes that are used, separated by spaces, for each object."""
    numbers = tuple(int(number) for number in re.findall(r"\d+", version)[:2])
    missing = [
        it for owner, names in needs.items() for it in names.split() if not hasattr(owner, it)
    ]
    if numbers < oldest:
        refuse(f"{name} {version} is older than {oldest[0]}.{oldest[1]}")
    elif missing:
        refuse(f"{name} {version} is not supported, because it has no `{missing[0]}`")
    return numbers >= oldest and not missing


def refuse(reason: str) -> None:
    """The training goes on without checkpoints."""
    _notify(f"--auto-resume does not save this training: {reason}")


def _notify(text: str) -> None:
    """Prints a warning once, and makes it an event of the job."""
    if text in _Process.notices or os.environ.get("LOCAL_RANK", "0") not in ("0", "-1"):
        return
    _Process.notices |= {text}
    sys.stderr.write(f"muster: {text}\n")
    with suppress(Error, OSError):
        connection = Connection(os.environ["MUSTER_SOCKET"])
        connection.send({"observe": {}})
        connection.send({"failure": text[:_MAX_NOTICE_CHARS]})
        connection.close()


def portable(path: str) -> str:
    """Returns a path in a form that `local_path` translates for any node."""
    return path if "://" in path else portable_path(Path(path).absolute())


def copy_whole(source: Path, target: Path) -> None:
    """Copies a file or a folder, so that a kill never leaves a part of it under the new name."""
    partial = target.with_name(f".{target.name}.partial")
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.is_dir():
        shutil.copytree(source, partial, dirs_exist_ok=True)
    else:
        shutil.copyfile(source, partial)
    partial.replace(target)


def _fixed_interval() -> float | None:
    text = os.environ.get(EVERY_VARIABLE)
    if not text:
        return None
    with suppress(ValueError):
        if 0 < float(text) < float("inf"):
            return float(text)
    raise Error(f"{EVERY_VARIABLE} is {text!r}; set it to a number of seconds above 0")


def _rank_file(rank: int) -> str:
    return f"auto-resume-{rank}.pickle"
