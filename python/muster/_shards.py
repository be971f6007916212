"""Shards. A shard consists of one process's files and a manifest with their sizes and SHA-256."""

from __future__ import annotations

import errno
import filecmp
import hashlib
import json
import os
import tempfile
import zlib
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path

from ._connection import Error

MANIFESTS = ".muster"
_CLAIMS = f"{MANIFESTS}/claims"
_PROBE_BYTES = 1 << 20


@dataclass(frozen=True)
class Checkpoint:
    """A committed checkpoint whose shards were verified."""

    step: int
    folder: Path

    def path(self, name: str) -> Path:
        """Returns the path of a file or folder that any rank has written."""
        return self.folder / name


@dataclass
class NewCheckpoint:
    """A checkpoint that is being written."""

    step: int
    _folder: Path
    committed: bool = False
    """After the block: whether the files are known to be in a committed checkpoint."""
    _own: list[Path] = field(default_factory=list)
    _shared: list[Path] = field(default_factory=list)

    def path(self, name: str) -> Path:
        """Where to write a file or folder that no other rank writes."""
        self._own.append(self._prepare_path(name))
        return self._own[-1]

    def shared(self, name: str) -> Path:
        """Where to write what all ranks save together, as with torch.distributed.checkpoint.

        Every rank has to call it, and all files have to be complete when any leaves the block.
        """
        self._shared.append(self._prepare_path(name))
        return self._shared[-1]

    def _prepare_path(self, name: str) -> Path:
        parts = Path(name).parts
        if not parts or parts[0] in ("/", MANIFESTS) or ".." in parts:
            raise ValueError(f"{name!r} is no name within a checkpoint, such as 'model.pt'")
        (self._folder / name).parent.mkdir(parents=True, exist_ok=True)
        return self._folder / name


@dataclass
class Shards:
    """The number, total size and combined digest of shards, as a process acknowledges them."""

    count: int = 0
    bytes: int = 0
    digest: int = 0

    def add(self, manifest: Path) -> None:
        text = manifest.read_bytes()
        self.count += 1
        self.bytes += sum(file["size"] for file in json.loads(text))
        self.digest = (self.digest + int(hashlib.sha256(text).hexdigest()[:16], 16)) % 2**64


def check_written(new: NewCheckpoint, rank: int, committed: Path | None = None) -> None:
    """Raises `Error` if a path that the block has asked for is missing or still being written.

    `committed` is the folder to which another rank may have moved a shared path already.
    """
    advice = "all writing has to end within the block; wait there for an asynchronous save"
    for path in new._own:
        if not path.exists():
            raise Error(f"{path} was not written; call path() only in the rank that writes it")
        if _is_unfinished_dcp(path):
            raise Error(f"{path} is incomplete; {advice}")
    # Where nodes have disks of their own, only rank 0 is sure to see the output of a collective.
    for path in new._shared if rank == 0 else []:
        moved = committed and committed / path.relative_to(new._folder)
        if not _is_complete(path) and not (moved and _is_complete(moved)):
            raise Error(f"{path} was not written, or only in part; {advice}")


def _is_complete(path: Path) -> bool:
    return bool(_list_files(path.parent, [path])) and not _is_unfinished_dcp(path)


def _is_unfinished_dcp(path: Path) -> bool:
    """torch.distributed.checkpoint writes its metadata file last."""
    return any(path.rglob("*.distcp")) and not any(path.rglob("*.metadata"))


def add_files(new: NewCheckpoint, committed: Path) -> tuple[list[str], bool]:
    """Moves the output of a second block at the same step into that step's committed folder.

    Nothing there is overwritten, since that would damage the checkpoint. Returns the names that
    the checkpoint has with other contents, and whether the block had anything new.
    """
    conflicts, has_added = [], False
    for path in chain(new._own, new._shared):
        name = path.relative_to(new._folder)
        target = committed / name
        try:
            files = _list_files(new._folder, [path])
            if not target.exists() and _is_complete(path):
                for file in files:
                    sync(new._folder / file)
                target.parent.mkdir(parents=True, exist_ok=True)
                path.rename(target)
                for parent in name.parents:
                    sync(committed / parent)
                has_added = True
            elif any(filecmp.cmpfiles(new._folder, committed, files, shallow=False)[1:]):
                if path.exists():
                    conflicts.append(str(name))
            elif path in new._own:
                for file in files:
                    (new._folder / file).unlink()
        except FileNotFoundError:
            # Every rank tries to move a shared path, and another one was faster.
            if not target.exists():
                raise
            has_added = True
    return conflicts, has_added


def is_disk_full(error: BaseException, folder: Path) -> bool:
    """Tries a write as well, because libraries such as torch hide the error number."""
    full = (errno.ENOSPC, errno.EDQUOT)
    try:
        with tempfile.TemporaryFile(dir=folder) as probe:
            probe.write(bytes(_PROBE_BYTES))
            probe.flush()
            os.fsync(probe.fileno())
    except OSError as probe_error:
        if probe_error.errno in full:
            return True
    return isinstance(error, OSError) and error.errno in full


def seal(new: NewCheckpoint, rank: int, size: int, *, is_shared_folder: bool) -> Shards:
    """Makes the files of this process durable, and writes their manifest."""
    folder = new._folder
    own, shared = _list_files(folder, new._own), _list_files(folder, new._shared)
    _claim(folder, own)
    if is_shared_folder:
        assigned = (name for name in shared - own if zlib.crc32(name.encode()) % size == rank)
    else:
        # Only this node's processes see these files. Each claims the next after hashing one.
        assigned = (name for name in sorted(shared - own) if _try_claim(folder, f"/shared/{name}"))
    files = [
        {"name": name, "size": (folder / name).stat().st_size, "sha256": _sha256(folder / name)}
        for name in chain(sorted(own), assigned)
    ]
    manifest = f"{MANIFESTS}/{rank}.json"
    # Two processes that claim the same rank must not overwrite each other.
    with open(folder / manifest, "x") as out:
        json.dump(files, out)
    written = {Path(manifest), *(Path(str(file["name"])) for file in files)}
    for path in written.union(*(file.parents for file in written)):
        sync(folder / path)
    sync(folder.parent)
    shards = Shards()
    shards.add(folder / manifest)
    return shards


def _claim(folder: Path, names: set[str]) -> None:
    """Detects a file that two ranks write, which could match only one of their manifests."""
    (folder / _CLAIMS).mkdir(parents=True, exist_ok=True)
    for name in names:
        if not _try_claim(folder, name):
            advice = "write it in one rank only, or put the rank in its name"
            raise Error(f"another rank has written {name}, too; {advice}")


def _try_claim(folder: Path, claim: str) -> bool:
    try:
        (folder / _CLAIMS / hashlib.sha256(claim.encode()).hexdigest()).touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


def verify(folder: Path, ranks: Iterable[int]) -> Shards:
    """Reads the shards of some ranks. Raises `Error` for the first that is damaged."""
    shards = Shards()
    for rank in ranks:
        manifest = folder / MANIFESTS / f"{rank}.json"
        try:
            for file in json.loads(manifest.read_bytes()):
                name, size = file["name"], (folder / file["name"]).stat().st_size
                if size != file["size"]:
                    raise Error(f"{name} has {size} bytes instead of {file['size']}")
                if _sha256(folder / name) != file["sha256"]:
                    raise Error(f"{name} has changed")
            shards.add(manifest)
        except OSError as error:
            raise Error(f"{error.strerror}: {error.filename}") from error
        except (ValueError, KeyError, TypeError) as error:
            raise Error(f"the manifest of shard {rank} cannot be read") from error
    return shards


def discard(new: NewCheckpoint) -> None:
    """Deletes only this process's own files, because other ranks may still be writing theirs."""
    with suppress(OSError):
        for name in _list_files(new._folder, new._own):
            (new._folder / name).unlink()


def sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    except OSError:
        # Some network file systems cannot sync a folder.
        if not path.is_dir():
            raise
    finally:
        os.close(descriptor)


def _list_files(folder: Path, paths: list[Path]) -> set[str]:
    found = (entry for path in paths for entry in (path, *path.rglob("*")))
    return {str(entry.relative_to(folder)) for entry in found if entry.is_file()}


def _sha256(path: Path) -> str:
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        while chunk := file.read(1 << 20):
            digest.update(chunk)
    return digest.hexdigest()
