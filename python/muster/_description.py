"""The file in which a checkpoint says who wrote it, so that it can be used without its job."""

from __future__ import annotations

import json
import os
import time
from contextlib import suppress
from pathlib import Path

from ._connection import Message
from ._folders import MANIFESTS, Folders
from ._identity import digest, redact
from ._selection import Selection

DESCRIPTION = f"{MANIFESTS}/description.json"
_PINS = f"{MANIFESTS}/pins"
# Short, so that the digest of a variable says little about its value.
_VALUE_DIGITS = 8


def describe_training(selection: Selection, shards: int) -> Message:
    identity = selection.identity
    description: Message = {
        "job": os.environ["MUSTER_JOB"],
        "kind": os.environ.get("MUSTER_JOB_KIND", ""),
        "namespace": os.environ.get("MUSTER_NAMESPACE", ""),
        "uid": os.environ["MUSTER_JOB_UID"],
        "shards": shards,
        "threads": os.environ.get("OMP_NUM_THREADS"),
        "finished": False,
        "training": {
            "number": selection.number,
            "name": identity["name"],
            "command": identity["command"],
            "commandDigest": identity["command_digest"],
            "variablesDigest": identity["variables_digest"],
        },
    }
    if job := selection.job:
        description["run"] = {
            "command": redact(job["command"]),
            # A manifest has `$$` for `$`.
            "commandDigest": digest(word.replace("$$", "$") for word in job["command"]),
            "variables": {
                name: None if value is None else digest([value])[:_VALUE_DIGITS]
                for name, value in job["variables"].items()
            },
        }
    return description


def write_description(folder: Path, description: Message) -> None:
    """Several replicas may write the same file."""
    (folder / MANIFESTS).mkdir(parents=True, exist_ok=True)
    with open(folder / f"{DESCRIPTION}.{os.urandom(8).hex()}", "w") as file:
        json.dump({"written": time.time(), **description}, file, indent=2)
        file.flush()
        os.fsync(file.fileno())
    os.replace(file.name, folder / DESCRIPTION)


def read_description(folder: Path) -> Message | None:
    """Returns `None` for a checkpoint that was uploaded, or has no description."""
    try:
        description: Message = json.loads((folder / DESCRIPTION).read_bytes())
    except FileNotFoundError:
        return None
    return description


def mark_finished(folders: Folders) -> None:
    """Notes the end of a training in its last checkpoint, because a backup may be older."""
    with suppress(OSError, ValueError):
        for _, folder in folders.committed()[-1:]:
            description = read_description(folder)
            if description and not description.get("finished"):
                write_description(folder, {**description, "finished": True})


def mark_pin(name: str, folder: Path | None, previous: list[Path]) -> None:
    """Notes a pin beside the files. Of several marked checkpoints, the newest has the pin."""
    # The coordinator's record is what protects the checkpoint.
    with suppress(OSError):
        if folder:
            (folder / _PINS).mkdir(parents=True, exist_ok=True)
            (folder / _PINS / f"{name}.pin").touch()
        for other in previous:
            if other != folder:
                (other / _PINS / f"{name}.pin").unlink(missing_ok=True)


def marked_pins(folder: Path) -> list[str]:
    return sorted(mark.stem for mark in (folder / _PINS).glob("*.pin"))
