"""Gives every rank the files of the best checkpoint, also on nodes that share nothing.

A stored path is that of the node that wrote it, and a node fetches only the checkpoint from which
it resumes. So each rank looks for its own copy, and receives what it lacks from another rank.
"""

from __future__ import annotations

import os
import socket
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from . import Checkpoint, _require_session
from ._folders import CheckpointId, Folders, files_below, remove_folder

_RECEIVED_FOLDER = ".best"
_CHUNK_BYTES = 32 << 20
_Value = TypeVar("_Value")


@dataclass
class _Inventory:
    """What one rank has. The names are relative to the parent of the wanted path."""

    replica: str
    files: dict[str, int]
    """The size of each file."""


def values_of_all_ranks(value: _Value) -> list[_Value]:
    """Every rank has to call this. Without a process group, it returns only the caller's value."""
    distributed = process_group()
    if not distributed:
        return [value]
    values = [value] * distributed.get_world_size()
    distributed.all_gather_object(values, value)
    return values


def locate(stored: str, resume: Checkpoint | None) -> str:
    """Translates any node's path within a checkpoint to this node's copy, if there is one."""
    path = Path(stored)
    folder = _checkpoint_folder(path)
    checkpoint = folder and CheckpointId.of_folder(folder.name)
    if not folder or not checkpoint:
        return stored

    name = path.relative_to(folder)
    candidates = [Folders(root).locate(checkpoint) / name for root in _roots(resume)]
    if resume and resume.step == checkpoint.step:
        candidates.append(resume.folder / name)
    candidates.append(Folders(folder.parent).locate(checkpoint) / name)
    return next((str(candidate) for candidate in candidates if candidate.exists()), stored)


def locate_step(step: int, name: str, resume: Checkpoint) -> str | None:
    """Returns the path of `name` in this node's copy of a step's checkpoint, if there is one."""
    paths = (path for root in _roots(resume) for path in root.glob(f"step-{step:08}-g*/{name}"))
    return next(map(str, paths), None)


def distribute(stored: str, resume: Checkpoint | None, skip: tuple[str, ...] = ()) -> str | None:
    """Returns a path at which this rank has all of a file or folder that the ranks have together.

    Every rank has to call this, and rank 0's `stored` counts. If no rank has any file, all get
    `None`. A folder's entries whose names start with one of `skip` are left out.
    """
    stored = values_of_all_ranks(stored)[0]
    if not stored:
        return None
    path = Path(locate(stored, resume))
    # Outside Muster, only the host name tells the nodes apart.
    replica = f"{socket.gethostname()}/{os.environ.get('MUSTER_RANK')}"
    own = _Inventory(replica, _list_files(path, skip))
    inventories = values_of_all_ranks(own)
    # The lowest rank's file counts. Another node may have a part of one whose save was interrupted.
    files = {name: size for other in inventories[::-1] for name, size in other.files.items()}
    if not files:
        return None

    incomplete = [rank for rank, other in enumerate(inventories) if other.files != files]
    if not incomplete:
        return str(path)

    # The copier may be writing to the checkpoint's own folder.
    received = _own_root() / _RECEIVED_FOLDER
    distributed = process_group()
    neighbours = [rank for rank in incomplete if inventories[rank].replica == own.replica]
    is_writer = neighbours[:1] == [distributed.get_rank()]
    if is_writer:
        remove_folder(received)
    distributed.barrier()

    # The path names its checkpoint, so that it never leads to the weights of another one.
    target = received
    if folder := _checkpoint_folder(Path(stored)):
        checkpoint = CheckpointId.of_folder(folder.name)
        target = received / str(checkpoint) / Path(stored).parent.relative_to(folder)
    for name in sorted(files):
        sender = next(rank for rank, other in enumerate(inventories) if name in other.files)
        source = path.parent / name if sender == distributed.get_rank() else None
        _broadcast_file(sender, source, target / name if is_writer else None)
    distributed.barrier()
    return str(path if own.files == files else target / path.name)


def _checkpoint_folder(path: Path) -> Path | None:
    return next((folder for folder in path.parents if CheckpointId.of_folder(folder.name)), None)


def _broadcast_file(sender: int, source: Path | None, target: Path | None) -> None:
    if target:
        target.parent.mkdir(parents=True, exist_ok=True)
        # Replicas that share a disk write the same bytes, so none may truncate the file.
        target.touch()
    with open(source or os.devnull, "rb") as reader, open(target or os.devnull, "r+b") as writer:
        while True:
            chunk = [reader.read(_CHUNK_BYTES)]
            process_group().broadcast_object_list(chunk, src=sender)
            if not chunk[0]:
                return
            writer.write(chunk[0])


def _list_files(path: Path, skip: tuple[str, ...]) -> dict[str, int]:
    if not path.is_dir():
        return {path.name: path.stat().st_size} if path.is_file() else {}
    return {
        str(entry.relative_to(path.parent)): entry.stat().st_size
        for entry in files_below(path)
        if not str(entry.relative_to(path)).startswith(skip)
    }


def _own_root() -> Path:
    return _require_session().folder


def _roots(resume: Checkpoint | None) -> list[Path]:
    """After `muster run --resume`, the earlier checkpoints may be in another job's folder."""
    return [_own_root(), resume.folder.parent] if resume else [_own_root()]


def process_group() -> Any:
    """Returns `torch.distributed` if the program has initialized it."""
    distributed = sys.modules.get("torch.distributed")
    if distributed and distributed.is_available() and distributed.is_initialized():
        return distributed
    return None
