"""The layout of the checkpoints that hold the files of Hugging Face's Trainer."""

from __future__ import annotations

import json
from pathlib import Path

FOLDER = "trainer"
STATE_FILE = "trainer_state.json"
NOT_FOR_LOADING = ("optimizer", "rng_state", "scheduler.")


def has_finished(folder: Path, max_steps: int) -> bool:
    """Whether the saved training has reached `max_steps`, or was stopped before its own limit."""
    saved = json.loads((folder / STATE_FILE).read_bytes())
    control = saved["stateful_callbacks"]["TrainerControl"]["args"]
    has_stopped_early = (
        control["should_training_stop"] and saved["global_step"] < saved["max_steps"]
    )
    return bool(has_stopped_early or saved["global_step"] >= max_steps)
