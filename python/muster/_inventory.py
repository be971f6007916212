"""Lists the checkpoints in a folder, for a coordinator that was restored from a backup.

Where the nodes have folders of their own, `muster copier` makes this list.
"""

from __future__ import annotations

import json
import re
from dataclasses import asdict
from pathlib import Path

from ._connection import Error, Message
from ._description import marked_pins, read_description
from ._folders import MANIFESTS, Folders
from ._shards import Shards

# As `Found::MAX_CHECKPOINTS` of muster-model.
_MAX_CHECKPOINTS = 128
# The newest description that the copier has found.
_FOUND_DESCRIPTION = ".found-description"


def take_inventory(folders: Folders, world_size: int) -> Message:
    """Reads only manifests. The gang verifies the files before it resumes."""
    checkpoints = [
        {
            "id": asdict(checkpoint),
            "shards": asdict(_summarize(folder, world_size)),
            "pins": marked_pins(folder),
        }
        for checkpoint, folder in folders.committed()[-_MAX_CHECKPOINTS:]
    ]
    return {"checkpoints": checkpoints, "last_generation": folders.last_generation()}


def _summarize(folder: Path, world_size: int) -> Shards:
    """Returns only a count for a damaged checkpoint, whose verification then names the damage."""
    description = _description(folder)
    count = description["shards"] if description else world_size
    if (folder / MANIFESTS / f"{count}.json").exists():
        return Shards(count)

    shards = Shards()
    try:
        for rank in range(count):
            shards.add(folder / MANIFESTS / f"{rank}.json")
    except (FileNotFoundError, ValueError, KeyError, TypeError):
        return Shards(count)
    return shards


def check_writer(root: Path, own: Message, *, is_known: bool, is_command_of_job: bool) -> None:
    """Raises `Error` if a folder may belong to another of the job's trainings.

    The backup may lack the end of a training and the later ones. If a script skips what has
    finished, the coordinator then takes the next training for the one that it skips.
    """
    description = _take_found_description(root) or _last_description(root)
    if description is None or _is_same(description, own):
        return

    job = root.name if own["number"] == 1 else root.name.rpartition("-")[0]
    pattern = re.compile(rf"{re.escape(job)}(-\d+)?")
    siblings = sorted(path for path in root.parent.iterdir() if pattern.fullmatch(path.name))
    matches = [path for path in siblings if _is_same(_last_description(path), own)]

    writer = description["training"]
    # An upload, or an old checkpoint, does not say whether its training has finished.
    may_be_skipped = description.get("finished", True) and not is_command_of_job
    is_in_place = is_known or own["number"] == 1 or writer["commandDigest"] == own["commandDigest"]
    if is_in_place and not (matches or writer["name"] or may_be_skipped):
        # As without a restore, an interrupted training continues with other arguments.
        return

    advice = (
        f"start this one as a new job with `muster run --resume {matches[0]}`"
        if matches
        else f"start this one as a new job, with `muster run --resume {root}` if it is the same"
    )
    raise Error(
        f"the coordinator was restored from a backup that may lack some trainings of this job, "
        f"and `{own['command']}` would get the checkpoints of `{writer['command']}`; run all "
        f"of them as before and in their first order, or {advice}"
    )


def _is_same(description: Message | None, own: Message) -> bool:
    if description is None:
        return False
    writer = description["training"]
    keys = ("name",) if writer["name"] else ("commandDigest", "variablesDigest")
    return all(writer[key] == own[key] for key in keys)


def _take_found_description(root: Path) -> Message | None:
    file = root / _FOUND_DESCRIPTION
    try:
        description: Message = json.loads(file.read_bytes())
    except FileNotFoundError:
        return None
    file.unlink()
    return description


def _last_description(root: Path) -> Message | None:
    descriptions = (_description(folder) for _, folder in reversed(Folders(root).committed()))
    return next(filter(None, descriptions), None)


def _description(folder: Path) -> Message | None:
    try:
        return read_description(folder)
    except ValueError:
        return None
