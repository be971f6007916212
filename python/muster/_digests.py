"""Computes the SHA-256 of a checkpoint's files, and begins with the large ones ahead of time."""

from __future__ import annotations

import hashlib
import os
import threading
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

# After each chunk, a background thread has to wait for the interpreter lock again.
CHUNK_BYTES = 16 << 20
_MAX_THREADS = 4

_Version = tuple[int, ...]


class _Digest:
    """The digest of a file that a thread reads. It stays `None` if the file cannot be read."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.value: str | None = None
        self.is_done = threading.Event()


_begun: dict[_Version, _Digest] = {}
# A fork inherits no threads.
os.register_at_fork(after_in_child=_begun.clear)


def sha256(path: Path) -> str:
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        while chunk := file.read(CHUNK_BYTES):
            digest.update(chunk)
    return digest.hexdigest()


def begin(paths: Iterable[Path]) -> None:
    """Starts to read the large ones of some files in parallel, for `has_digest`."""
    new = {}
    for path in paths:
        with suppress(OSError):
            status = path.stat()
            if status.st_size > CHUNK_BYTES and _version(status) not in _begun:
                new[_version(status)] = _Digest(path)

    waiting = deque(digest for _, digest in sorted(new.items(), reverse=True))
    # Without a thread, `has_digest` reads the files itself.
    with suppress(RuntimeError):
        for _ in range(min(len(new), _MAX_THREADS)):
            threading.Thread(
                target=_read, args=[waiting], name="muster-verify", daemon=True
            ).start()
            _begun.update(new)


def has_digest(path: Path, expected: str) -> bool:
    """Uses the result of `begin` once, and only if the file has not changed since."""
    if begun := _begun.get(_version(path.stat())):
        begun.is_done.wait()
        if _begun.pop(_version(path.stat()), None) is begun and begun.value == expected:
            return True
    # The thread may have met a file that was being fetched, or a folder that was being renamed.
    return sha256(path) == expected


def _version(status: os.stat_result) -> _Version:
    """Begins with the size, so that the largest file is read first."""
    return status.st_size, status.st_dev, status.st_ino, status.st_mtime_ns, status.st_ctime_ns


def _read(waiting: deque[_Digest]) -> None:
    with suppress(IndexError):
        while digest := waiting.popleft():
            with suppress(OSError, MemoryError):
                digest.value = sha256(digest.path)
            digest.is_done.set()
