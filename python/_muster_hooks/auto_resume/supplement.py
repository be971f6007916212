"""The file with each rank's state for the replay of its data and for the check of a resume.

It is apart from the rank's other state, and old checkpoints lack it.
"""

from __future__ import annotations

import pickle
from typing import Any, TypedDict

from muster import Checkpoint, NewCheckpoint

from .changes import SavedChanges
from .rates import SavedRates
from .step_sample import Fingerprint


class Supplement(TypedDict):
    ranks: int
    changes: SavedChanges
    rates: SavedRates
    position: Any
    """The place in the data, whose form depends on the framework."""
    fingerprint: Fingerprint | None


def save(new: NewCheckpoint, rank: int, supplement: Supplement) -> None:
    new.path(_name(rank)).write_bytes(pickle.dumps(supplement))


def load(resume: Checkpoint | None, rank: int, ranks: int) -> Supplement | None:
    """Returns `None` for a new training, and for a checkpoint that lacks it."""
    if not resume or not resume.path(_name(0)).exists():
        return None
    own = resume.path(_name(rank))
    saved: Supplement = pickle.loads((own if own.exists() else resume.path(_name(0))).read_bytes())
    if saved["ranks"] != ranks:
        # The data is divided in another way.
        saved["position"] = saved["fingerprint"] = None
    return saved


def _name(rank: int) -> str:
    return f"supplement-{rank}.pickle"
