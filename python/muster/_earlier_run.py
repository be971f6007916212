"""Starts a training from a checkpoint of another job, whose files are only read."""

from __future__ import annotations

import json
import os
from itertools import count
from pathlib import Path

from ._connection import Error, Message
from ._description import read_description
from ._folders import MANIFESTS, CheckpointId
from ._identity import local_path
from ._ranks import Ranks
from ._shards import Checkpoint, verify

_VARIABLE = "MUSTER_RESUME_FROM"


def has_earlier_run() -> bool:
    return _VARIABLE in os.environ


def inherited_checkpoint(description: Message, ranks: Ranks) -> Checkpoint | None:
    """Returns the checkpoint that `muster run --resume` has given to this training, verified."""
    if not has_earlier_run():
        return None
    try:
        sources = [_Source(local_path(path)) for path in json.loads(os.environ[_VARIABLE])]
    except (OSError, ValueError, TypeError) as error:
        raise Error(f"cannot read the checkpoint in {_VARIABLE}: {error}") from error

    source = _choose(sources, description)
    if source is None:
        ranks.warn(
            f"`{description['training']['command']}` starts from the beginning: the checkpoints "
            "that the run resumes from belong to other trainings"
        )
        return None

    if source.shards != ranks.size and ranks.rank == 0:
        ranks.warn(world_size_warning(source.folder, source.shards, ranks))
    try:
        verify(source.folder, range(ranks.rank, source.shards, ranks.size))
    except Error as error:
        raise Error(
            f"{source.folder} is damaged: {error}; pass an older checkpoint to --resume"
        ) from error
    return Checkpoint(source.step, source.folder)


def world_size_warning(folder: Path, shards: int, ranks: Ranks) -> str:
    return (
        f"{folder.name} was written with a world size of {shards}, and it is now {ranks.size}; "
        "the script has to divide any state that it saved per rank"
    )


class _Source:
    def __init__(self, folder: Path) -> None:
        checkpoint = CheckpointId.of_folder(folder.name)
        if checkpoint is None or not (folder / MANIFESTS / "0.json").exists():
            raise Error(
                f"this node sees no checkpoint in {folder}; give --resume a path that all nodes "
                "share"
            )
        self.folder, self.step = folder, checkpoint.step
        self.description = read_description(folder)
        self.shards: int = (
            self.description["shards"]
            if self.description
            else next(n for n in count() if not (folder / MANIFESTS / f"{n}.json").exists())
        )


def _choose(sources: list[_Source], description: Message) -> _Source | None:
    own = description["training"]
    described = [
        (source, source.description["training"]) for source in sources if source.description
    ]
    if own["name"]:
        matches = [source for source, training in described if training["name"] == own["name"]]
    else:
        alike = [pair for pair in described if pair[1]["commandDigest"] == own["commandDigest"]]
        identical = [pair for pair in alike if pair[1]["variablesDigest"] == own["variablesDigest"]]
        # A script may run the same command twice, and may skip stages that have finished.
        pairs = identical or alike
        matches = [source for source, other in pairs if other["number"] == own["number"]]
        if not matches and len(identical) == 1 and own["number"] < identical[0][1]["number"]:
            matches = [identical[0][0]]
        if not identical and len(sources) > 1:
            _refuse_if_ambiguous(own, [training for _, training in described])
    if matches:
        return matches[0]

    if len(sources) > 1 or own["number"] > 1:
        return None
    # The first stage of a script must not take the checkpoint of one of its later stages.
    earlier = sources[0].description
    is_later_stage = (
        earlier is not None
        and earlier["training"]["number"] > 1
        and _job_command(earlier) == _job_command(description)
    )
    return None if is_later_stage else sources[0]


def _refuse_if_ambiguous(own: Message, trainings: list[Message]) -> None:
    """Checks a training that is identical to none of the earlier ones."""
    alike = [other for other in trainings if other["commandDigest"] == own["commandDigest"]]
    if alike:
        # Only their variables tell these apart, so the position could select the wrong one.
        candidates = alike if len({other["variablesDigest"] for other in alike}) > 1 else []
    else:
        candidates = [other for other in trainings if other["command"] == own["command"]]

    if any(other["number"] == own["number"] for other in candidates):
        raise Error(
            f"cannot tell whether `{own['command']}` is a new training or continues one that ran "
            "with other variables or in another directory; to continue, run it as before, or "
            "alone with --resume and the folder of that training. Otherwise, pass a `name` to "
            "muster.init() in each training"
        )


def _job_command(description: Message) -> object:
    return description.get("run", {}).get("commandDigest")
