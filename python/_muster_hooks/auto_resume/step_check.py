"""Checks that a resumed training repeats the steps that followed its checkpoint.

Each rank notes the fingerprints of the 1st, 2nd, 4th, 8th... step after a checkpoint in that
checkpoint's folder. They are no part of what was committed, so they are not copied to other nodes.
The checkpoint itself holds what is known about the next step in advance, which is all that can be
compared after a planned stop.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import torch

from muster import NewCheckpoint
from muster._best_model import values_of_all_ranks
from muster._diagnosis import describe
from muster._folders import MANIFESTS, CheckpointId, Folders
from muster._ranks import is_first_in_replica

from . import support
from .joining import Training
from .step_sample import LOSS, PARTS, RATES, Fingerprint, StepSample, compare, is_reproducible


class StepCheck:
    """Every rank has to create this, and to call `finish_step`.

    Args:
        saved: What `note_checkpoint` returned for the checkpoint from which the training resumes.
        begin_sample: Returns a sample with the present state of the model and the optimizers.
    """

    def __init__(
        self,
        training: Training,
        rank: int,
        saved: Fingerprint | None,
        begin_sample: Callable[[], StepSample],
    ) -> None:
        self._training, self._rank, self._begin_sample = training, rank, begin_sample
        self._saved = saved
        # The ranks search together, although only some of them may have a fingerprint.
        notes = _find_notes(training.resume.folder, rank) if training.resume else {}
        self._expected = notes if saved else {}
        self._is_first_step = training.resume is not None
        self._restored: dict[str, bool] = {}
        self._compares_losses = True
        self._has_failed = False
        self._checkpoint: CheckpointId | None = None
        self._steps_since_checkpoint = 0
        self._current: tuple[int, StepSample] | None = None
        # Each has its step, and the checkpoint beside which it is noted.
        self._arriving: deque[tuple[int, StepSample, CheckpointId | None]] = deque()

    def note_checkpoint(self, new: NewCheckpoint, batches: Sequence[Any]) -> Fingerprint | None:
        """Takes the batches of the next step, if they are known. Returns what has to be saved."""
        with self._guarded():
            self._checkpoint, self._steps_since_checkpoint = new._id, 0
            # Its batches were skipped, and a restart would not see them again.
            self._current = None
            fingerprint = self._fingerprint_now(batches)
            self._read_arrived()
            return fingerprint
        return None

    def compare_restored(self, batches: Sequence[Any]) -> None:
        """Has to be called at the point that corresponds to `note_checkpoint`."""
        with self._guarded():
            if self._saved:
                self._restored = compare(self._saved, self._fingerprint_now(batches))

    def expect_other_rates(self) -> None:
        """Compares only what does not depend on the learning rates, which the user has edited."""
        self._compares_losses = False
        for fingerprint in filter(None, [self._saved, *self._expected.values()]):
            fingerprint["digests"].pop(RATES, None)

    def add_batch(self, step: int, batch: Any) -> None:
        if self._has_failed or not (self._is_noted() or step in self._expected or self._arriving):
            return
        with self._guarded():
            self._read_arrived()
            if not self._current and (self._is_noted() or step in self._expected):
                self._current = (step, self._begin_sample())
            if self._current:
                self._current[1].add_batch(batch)

    def add_loss(self, loss: Any) -> None:
        # A compiled step that calls `backward` itself would trace the sample.
        if not _is_compiling() and self._current:
            with self._guarded():
                self._current[1].add_loss(loss)

    def finish_step(self) -> None:
        if self._is_first_step:
            self._judge_first_step()
        if self._current:
            self._arriving.append((*self._current, self._checkpoint if self._is_noted() else None))
            self._current = None
        self._steps_since_checkpoint += 1
        if self._arriving:
            with self._guarded():
                self._read_arrived()

    def _is_noted(self) -> bool:
        number = self._steps_since_checkpoint + 1
        return self._checkpoint is not None and number & (number - 1) == 0

    def _fingerprint_now(self, batches: Sequence[Any]) -> Fingerprint:
        sample = self._begin_sample()
        sample.add_weights()
        for batch in batches:
            sample.add_batch(batch)
        return sample.result()

    def _read_arrived(self) -> None:
        while self._arriving and self._arriving[0][1].is_ready():
            step, sample, checkpoint = self._arriving.popleft()
            fingerprint = sample.result()
            if checkpoint:
                self._write_note(checkpoint, step, fingerprint)
            result = self._compare_repeated(step, fingerprint)
            if not all(result.values()):
                self._expected.clear()
                self._report(step, [name for name, agrees in result.items() if not agrees])

    def _compare_repeated(self, step: int, fingerprint: Fingerprint) -> dict[str, bool]:
        expected = self._expected.pop(step, None)
        if not expected:
            return {}
        result = compare(expected, fingerprint)
        if not self._compares_losses:
            result.pop(LOSS, None)
        self._compares_losses &= is_reproducible(expected, fingerprint)
        return result

    def _judge_first_step(self) -> None:
        """Waits for the device and for the other ranks, once for each restart."""
        assert self._training.resume
        self._is_first_step = False
        step = self._training.resume.step + 1
        repeated: dict[str, bool] = {}
        with self._guarded():
            if self._current:
                repeated = self._compare_repeated(step, self._current[1].result())

        results = values_of_all_ranks((bool(repeated), {**self._restored, **repeated}))
        # A rank that lacks a part has not compared it.
        differing = [it for it in PARTS if not all(own.get(it, True) for _, own in results)]
        compared = _listing([it for it in PARTS if all(it in own for _, own in results)])
        if differing:
            self._expected.clear()
            if self._rank == 0:
                self._report(step, differing)
        elif not compared:
            support.say(
                f"step {step} is not checked: its checkpoint has no fingerprint for these ranks"
            )
        elif all(is_repeated for is_repeated, _ in results):
            support.say(f"step {step} matches its first run in its {compared}")
        else:
            support.say(
                f"step {step} has no earlier run to compare with; it matches the checkpoint in its "
                f"{compared}"
            )

    def _report(self, step: int, parts: list[str]) -> None:
        assert self._training.resume
        if self._training.resume.folder.parent == self._training.folder:
            support.report_resume_difference(step, [f"its {it}" for it in parts])
        else:
            # A user who continues another job may have changed the script on purpose.
            support.say(
                f"step {step} differs from that of the earlier job in its {_listing(parts)}"
            )

    def _write_note(self, checkpoint: CheckpointId, step: int, fingerprint: Fingerprint) -> None:
        folders = Folders(self._training.folder)
        # The commit renames the folder once, at any time. Without the note, less is compared.
        for _ in range(2):
            with suppress(OSError):
                path = _notes_path(folders.locate(checkpoint), self._rank)
                path.parent.mkdir(exist_ok=True)
                with path.open("a") as notes:
                    notes.write(json.dumps([step, fingerprint]) + "\n")
                return

    @contextmanager
    def _guarded(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            self._has_failed, self._current = True, None
            self._arriving.clear()
            support.notify(f"--auto-resume cannot check this training: {describe(error)}")


def _is_compiling() -> bool:
    compiler = getattr(torch, "compiler", None)
    return hasattr(compiler, "is_compiling") and bool(torch.compiler.is_compiling())


def _notes_path(folder: Path, rank: int) -> Path:
    return folder / MANIFESTS / f"steps-{rank}.jsonl"


def _find_notes(folder: Path, rank: int) -> dict[int, Fingerprint]:
    """Every rank has to call this. A rank may now be on another of the gang's nodes."""
    own = _read_notes(folder, rank)
    lacking = [other for other, has in enumerate(values_of_all_ranks(bool(own))) if not has]
    if not lacking:
        return own
    found = {other: _read_notes(folder, other) for other in lacking if is_first_in_replica()}
    offers = values_of_all_ranks({other: notes for other, notes in found.items() if notes})
    return next((offer[rank] for offer in offers if rank in offer), own)


def _read_notes(folder: Path, rank: int) -> dict[int, Fingerprint]:
    notes = {}
    # A kill or a power failure may have damaged the end. What is missing is not compared.
    with suppress(OSError, ValueError):
        for line in _notes_path(folder, rank).read_text().splitlines():
            step, fingerprint = json.loads(line)
            notes[step] = fingerprint
    return notes


def _listing(parts: list[str]) -> str:
    return " and ".join(filter(None, [", ".join(parts[:-1]), *parts[-1:]]))
