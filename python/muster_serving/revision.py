"""What the controller says about the revision that this server belongs to."""

from __future__ import annotations

import os

RESULTS_VARIABLE = "MUSTER_MODEL_RESULTS"
"""The default of `--results`, or "0.3"."""


def is_of_0_3() -> bool:
    """Whether version 0.3 has created the revision. Its clients must work after an upgrade."""
    return os.environ.get(RESULTS_VARIABLE) == "0.3"
