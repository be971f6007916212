"""Shards. A shard consists of one process's files and a manifest with their sizes and SHA-256."""

from __future__ import annotations

import errno
import hashlib
import json
import os
import shutil
import tempfile
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from pathlib import Path

from . import _digests
from ._connection import Error, Message
from ._digests import CHUNK_BYTES, sha256
from ._folders import MANIFESTS, files_below
from ._new_checkpoint import NewCheckpoint
from ._ranks import Ranks

_CLAIMS = f"{MANIFESTS}/claims"
_PROBE_BYTES = 1 << 20


@dataclass(frozen=True)
class Checkpoint:
    """A committed checkpoint whose shards were verified.

    `step` is the step that it saved, and `folder` is the folder with its files.
    """

    step: int
    folder: Path

    def path(self, name: str) -> Path:
        """Returns the path of a file or folder that any rank has written."""
        return self.folder / name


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


@dataclass
class ShardWriter:
    """Turns the files that a block has written into this process's shard."""

    new: NewCheckpoint
    ranks: Ranks
    base: Path | None
    """An earlier checkpoint of the same step. Its files are copied unless they were rewritten."""
    is_shared_folder: bool

    def check(self) -> None:
        """Raises `Error` for a path that is missing, incomplete or also written by another rank."""
        advice = "pass the future of an asynchronous save to ckpt.wait_for()"
        for path in self.new._own:
            if not path.exists():
                raise Error(f"{path} was not written; call path() only in the rank that writes it")
            if _is_unfinished_dcp(path):
                raise Error(f"{path} is incomplete; {advice}")
        # Where nodes have their own disks, only rank 0 is sure to see the output of a collective.
        for path in self.new._shared if self.ranks.rank == 0 else []:
            if not _is_complete(path):
                raise Error(f"{path} was not written, or only in part; {advice}")
        _claim(self.new._folder, _list_files(self.new._folder, self.new._own))

    def size(self) -> int:
        """Returns an upper bound for the bytes that `seal` has to read."""
        folder = self.new._folder
        names = _list_files(folder, self.new._own + self.new._shared)
        inherited: int = sum(file["size"] for file in self._inherited_files())
        return inherited + sum((folder / name).stat().st_size for name in names)

    def seal(self) -> Shards:
        """Makes the files of this process durable, and writes their manifest."""
        folder, rank = self.new._folder, self.ranks.rank
        own = _list_files(folder, self.new._own)
        shared = sorted(_list_files(folder, self.new._shared) - own)
        if self.is_shared_folder:
            size = self.ranks.size
            assigned = (name for name in shared if zlib.crc32(name.encode()) % size == rank)
        else:
            # Only this node's processes see these files. Each claims the next after hashing one.
            assigned = (name for name in shared if _try_claim(folder, f"/shared/{name}"))
        files: list[Message] = [
            {"name": name, "size": (folder / name).stat().st_size, "sha256": sha256(folder / name)}
            for name in chain(sorted(own), assigned)
        ]
        files += filter(self._copy_from_base, self._inherited_files())
        manifest = f"{MANIFESTS}/{rank}.json"
        # Two processes that claim the same rank must not overwrite each other.
        with open(folder / manifest, "x") as out:
            json.dump(files, out)
        written = {Path(manifest), *(Path(file["name"]) for file in files)}
        for path in written.union(*(file.parents for file in written)):
            sync(folder / path)
        sync(folder.parent)
        shards = Shards()
        shards.add(folder / manifest)
        return shards

    def _inherited_files(self) -> Iterator[Message]:
        """Lists the files of this rank's shard of `base` that the block has not replaced."""
        # The shards of a larger gang do not belong beside those of this one.
        if not self.base or (self.base / MANIFESTS / f"{self.ranks.size}.json").exists():
            return
        manifest = self.base / MANIFESTS / f"{self.ranks.rank}.json"
        replaced = {*self.new._own, *self.new._shared}
        for file in json.loads(manifest.read_bytes()) if manifest.exists() else []:
            path = self.new._folder / file["name"]
            if replaced.isdisjoint([path, *path.parents]):
                yield file

    def _copy_from_base(self, file: Message) -> bool:
        """Returns false if another rank has written a new version of the file.

        A hard link would be cheaper, but such a rank would write through it and damage `base`.
        """
        assert self.base
        target = self.new._folder / file["name"]
        if target.exists() or not _try_claim(self.new._folder, file["name"]):
            return False
        target.parent.mkdir(parents=True, exist_ok=True)
        with open(self.base / file["name"], "rb") as source, open(target, "xb") as copy:
            shutil.copyfileobj(source, copy, CHUNK_BYTES)
        return True


def _is_complete(path: Path) -> bool:
    return bool(_list_files(path.parent, [path])) and not _is_unfinished_dcp(path)


def _is_unfinished_dcp(path: Path) -> bool:
    """torch.distributed.checkpoint writes its metadata file last."""
    return any(path.rglob("*.distcp")) and not any(path.rglob("*.metadata"))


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


def begin_verification(folder: Path, ranks: Iterable[int]) -> None:
    """Starts to read the shards of some ranks in the background. `verify` reports any damage."""
    paths: list[Path] = []
    for rank in ranks:
        with suppress(OSError, ValueError, KeyError, TypeError):
            files = json.loads((folder / MANIFESTS / f"{rank}.json").read_bytes())
            paths += [folder / file["name"] for file in files]
    _digests.begin(paths)


def verify(folder: Path, ranks: Sequence[int]) -> Shards:
    """Reads the shards of some ranks. Raises `Error` for the first that is damaged."""
    begin_verification(folder, ranks)
    shards = Shards()
    for rank in ranks:
        manifest = folder / MANIFESTS / f"{rank}.json"
        try:
            for file in json.loads(manifest.read_bytes()):
                name, size = file["name"], (folder / file["name"]).stat().st_size
                if size != file["size"]:
                    raise Error(f"{name} has {size} bytes instead of {file['size']}")
                if not _digests.has_digest(folder / name, file["sha256"]):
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
    return {str(file.relative_to(folder)) for path in paths for file in files_below(path)}
