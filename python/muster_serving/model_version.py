"""The version that a request may name, as in /v2/models/NAME/versions/VERSION/infer."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path


def version_of(model_path: Path) -> str:
    if version := os.environ.get("MUSTER_MODEL_VERSION"):
        return version

    # MLServer has a file of settings. Triton and TensorFlow Serving have numbered folders.
    folder = model_path if model_path.is_dir() else model_path.parent
    with suppress(OSError, ValueError, LookupError, TypeError):
        settings = json.loads((folder / "model-settings.json").read_bytes())
        if version := settings["parameters"]["version"]:
            return str(version)
    return str(int(folder.name)) if folder.name.isdecimal() else "1"
