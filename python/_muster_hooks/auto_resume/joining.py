"""Joins the job for a training whose script does not call Muster (`--auto-resume`)."""

from __future__ import annotations

import os
import pickle
import shutil
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from muster import (
    Checkpoint,
    NewCheckpoint,
    _has_own_session,
    _join_automatically,
    _require_session,
    checkpoint,
)
from muster._best_model import distribute, values_of_all_ranks
from muster._callbacks import BEST_PIN, Progress, load_rank_state
from muster._connection import Refused
from muster._description import read_description
from muster._diagnosis import describe
from muster._identity import local_path, portable_path
from muster._ranks import Ranks
from muster._shards import begin_verification

from ..observer.hooks import is_from_signal_handler
from .background import BackgroundWriter, release_frames
from .record import (
    MIN_INTERVAL_SECONDS,
    Facts,
    Record,
    continues,
    describe_difference,
    fixed_interval,
)
from .support import notify, refuse
from .timestamps import with_later_times

FOLDER_VARIABLE = "MUSTER_CHECKPOINT_FOLDER"
# It has the rank that has begun to verify, whose child processes need not do that again.
_VERIFYING_VARIABLE = "MUSTER_VERIFYING_RANK"
_KEEP = 2
# Writing then takes 0.4 % of the time, unless that would risk more than the longest interval.
_INTERVAL_PER_SAVE = 250
_MAX_INTERVAL_SECONDS = 1800.0


class _SaveFailed(Exception):
    """The framework could not write its files in some rank."""


class _Process:
    """The trainings that this process has begun."""

    calls = 0
    joins = 0
    first_number = 0
    is_training = False


class Training:
    """A training that has joined the job."""

    def __init__(self, resume: Checkpoint | None, record: Record) -> None:
        self.resume = resume
        self.record = record
        self._session = _require_session()
        self.folder = self._session.folder
        self.writer = BackgroundWriter(self._session.ranks)
        self._fixed_interval = fixed_interval()
        self._save_seconds: float | None = None
        self._set_interval()

    def finish_step(self, number: int) -> bool:
        """Returns whether a checkpoint is requested. The observer reports the curves."""
        self._session.step(number, {})
        return self._session.should_save

    @contextmanager
    def save(self, step: int, *, is_last: bool, is_finished: bool) -> Iterator[NewCheckpoint]:
        """The caller writes the framework's files in the block, through `write_together`.

        What it hands to `writer` is written after the block, and before the commit. The last save
        of an interrupted training is not that of a finished one.
        """
        has_begun = False
        try:
            with checkpoint(step) as new:
                has_begun = True
                new._prefers_background = not is_last
                started = time.monotonic()
                with _failing_together():
                    yield new
                self.record.is_finished = is_finished
                if written := self.writer.start(lambda: self._finish_save(new, started)):
                    written.add_done_callback(self._back_off_if_failed)
                    new.wait_for(written)
        except (_SaveFailed, OSError) as failure:
            self.writer.discard()
            if not has_begun or is_from_signal_handler(failure):
                raise
            # The script must not fail because of a save that it did not ask for.
            notify(f"--auto-resume could not save, and the training goes on: {failure}")
            self._back_off()

    def write_together(self, write: Callable[[], None]) -> None:
        """Returns once all ranks have written, and leaves the block of `save` if any has failed."""
        # A rank that has already failed would miss the collectives of `write`.
        _share_failure(None)
        with _failing_together():
            write()

    def save_rank_state(self, new: NewCheckpoint, state: dict[str, Any]) -> None:
        new.path(Progress.file_name(self._session.ranks.rank)).write_bytes(pickle.dumps(state))

    def load_rank_state(self) -> dict[str, Any]:
        assert self.resume
        return load_rank_state(self.resume, self._session.ranks.rank)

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

    def _finish_save(self, new: NewCheckpoint, started: float) -> None:
        """Adapts the interval before the commit, from which the coordinator counts it."""
        seconds = time.monotonic() - started
        # Any one save may have met a busy disk, so the shorter of the last two counts.
        interval = _INTERVAL_PER_SAVE * min(seconds, self._save_seconds or seconds)
        self._save_seconds = seconds
        self.record.interval = min(max(interval, MIN_INTERVAL_SECONDS), _MAX_INTERVAL_SECONDS)
        self._set_interval()
        if self._session.ranks.rank == 0:
            self.record.save(new)

    def _back_off_if_failed(self, written: Future[None]) -> None:
        if written.exception():
            # The generation may have ended meanwhile.
            with suppress(OSError):
                self._back_off()

    def _back_off(self) -> None:
        self.record.interval = min(2 * self.record.interval, _MAX_INTERVAL_SECONDS)
        self._set_interval()

    def _set_interval(self) -> None:
        if self._session.ranks.rank == 0:
            self._session.set_interval(self._fixed_interval or self.record.interval)


@contextmanager
def _failing_together() -> Iterator[None]:
    """Raises `_SaveFailed` in all ranks if the block has failed in any."""
    failure = None
    try:
        yield
    except _SaveFailed:
        # All ranks have left a nested block.
        raise
    except Exception as error:
        if is_from_signal_handler(error):
            raise
        failure = describe(error)
        release_frames(error)
    _share_failure(failure)


def _share_failure(own: str | None) -> None:
    if failure := next(filter(None, values_of_all_ranks(own)), None):
        raise _SaveFailed(failure)


def verify_early() -> None:
    """Reads this rank's shard of the latest checkpoint while the script sets itself up."""
    folder = os.environ.get("MUSTER_RESUME_DIR")
    rank = os.environ.get("RANK") or os.environ.get("MUSTER_RANK", "")
    if folder and rank.isdecimal() and os.environ.get(_VERIFYING_VARIABLE) != rank:
        os.environ[_VERIFYING_VARIABLE] = rank
        begin_verification(local_path(folder), [int(rank)])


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
    every = fixed_interval() or MIN_INTERVAL_SECONDS
    others: list[str] = []
    while True:
        # The coordinator tells a job's programs apart, so the first training needs no name.
        name = f"auto-{_Process.first_number}-{_Process.joins + 1}" if _Process.joins else None
        session, resume = _join_automatically(
            folder, name, ranks, every=every, keep=_KEEP, chooses_interval=not fixed_interval()
        )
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
        has_other_command = has_ended = False
        if description := read_description(resume.folder):
            command = session.selection.identity["command_digest"]
            has_other_command = description["training"]["commandDigest"] != command
            has_ended = description.get("finished", False)
            if saved:
                # A script may name its output folder after the time of each start.
                written = description["written"]
                renamed = with_later_times(saved.facts.folder, own.facts.folder, written)
                saved.facts = replace(saved.facts, folder=renamed)
        is_continued = saved and continues(own, saved, has_other_command, has_ended)
        if values_of_all_ranks(is_continued)[0] and saved:
            which = f"training {own.call + 1} of this process" if own.call else "the training"
            note = " (its earlier end)" if saved.is_finished else ""
            ranks.warn(f"{which} continues after step {resume.step}{note}")
            return Training(resume, Record(**{**vars(saved), "facts": own.facts, "call": own.call}))
        others.append(f"{resume.folder.parent.name} {describe_difference(own, saved)}")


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
