"""Decides whether a checkpoint of `--auto-resume` belongs to the training that asks for it."""

from __future__ import annotations

import json
import os
import re
import tempfile
from contextlib import suppress
from dataclasses import asdict, dataclass

from muster import Checkpoint, Error, NewCheckpoint

EVERY_VARIABLE = "MUSTER_CHECKPOINT_EVERY"
MIN_INTERVAL_SECONDS = 2.0
_RECORD_FILE = "auto-resume.json"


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
    interval: float = MIN_INTERVAL_SECONDS
    best_name: str = ""
    """The name of the script's best model, of which `best_copy` is the pinned copy."""
    best_copy: str = ""

    @staticmethod
    def load(resume: Checkpoint) -> Record | None:
        if not resume.path(_RECORD_FILE).exists():
            return None
        fields = json.loads(resume.path(_RECORD_FILE).read_bytes())
        return Record(**{**fields, "facts": Facts(**fields["facts"])})

    def save(self, new: NewCheckpoint) -> None:
        new.path(_RECORD_FILE).write_text(json.dumps(asdict(self)))


def continues(own: Record, saved: Record, has_other_command: bool, has_ended: bool) -> bool:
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
    has_same_folder = _anonymous(own.facts.folder) == _anonymous(saved.facts.folder)
    has_same_settings = own.facts.settings == saved.facts.settings
    return own.facts.data == saved.facts.data or (has_same_folder and has_same_settings)


def _anonymous(folder: str) -> str:
    """Removes the random names that `tempfile` gives to folders, which are new at each start."""
    temporary = re.escape(os.path.join(tempfile.gettempdir(), tempfile.gettempprefix()))
    return re.sub(rf"{temporary}[a-z0-9_]{{8}}(?![^/ ])", "\0", folder)


def describe_difference(own: Record, saved: Record | None) -> str:
    if not saved:
        return "was saved without --auto-resume"
    names = [name for name, value in vars(own.facts).items() if value != getattr(saved.facts, name)]
    return f"differs in its {' and '.join(names)}"


def fixed_interval() -> float | None:
    """Returns the seconds between saves, if the user has set them."""
    text = os.environ.get(EVERY_VARIABLE)
    if not text:
        return None
    with suppress(ValueError):
        if 0 < float(text) < float("inf"):
            return float(text)
    raise Error(f"{EVERY_VARIABLE} is {text!r}; set it to a number of seconds above 0")
