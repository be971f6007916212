"""Finds out whether a folder is deleted together with the replica."""

from __future__ import annotations

import os
from pathlib import Path, PurePath
from typing import NamedTuple

# Where a container with an image sees the directory of its socket.
_CONTAINER_DIR = "/.muster"


class _Mount(NamedTuple):
    root: PurePath
    """The mounted folder, within its file system."""
    point: PurePath
    file_system: str
    source: str


def is_deleted_with_replica(folder: Path) -> bool:
    """Whether a folder is in the replica's own /tmp or /dev/shm, an emptyDir or an image."""
    socket_dir = Path(os.environ["MUSTER_SOCKET"]).parent
    try:
        mounts = _read_mounts()
        mount, location = _locate(folder, mounts)
        replica_dir = _locate(socket_dir, mounts)[1].parent
    except (OSError, ValueError, IndexError):
        return False
    is_in_image = socket_dir.is_relative_to(_CONTAINER_DIR) and mount.point == PurePath("/")
    return is_in_image or mount.source == "muster" or location.is_relative_to(replica_dir)


def is_deleted_with_pod(folder: Path) -> bool:
    """Whether a folder in a Kubernetes pod is in the image, an emptyDir or memory."""
    try:
        mount, _ = _locate(folder, _read_mounts())
    except (OSError, ValueError, IndexError):
        return False
    is_empty_dir = "kubernetes.io~empty-dir" in mount.root.parts
    is_own_memory = mount.file_system == "tmpfs" and mount.root == PurePath("/")
    return mount.point == PurePath("/") or is_empty_dir or is_own_memory


def _read_mounts() -> list[_Mount]:
    lines = Path("/proc/self/mountinfo").read_text(errors="replace").splitlines()
    return [_parse(line) for line in lines]


def _parse(line: str) -> _Mount:
    fields = [field.replace("\\040", " ") for field in line.split(" ")]
    file_system, source = fields[fields.index("-") + 1 :][:2]
    return _Mount(PurePath(fields[3]), PurePath(fields[4]), file_system, source)


def _locate(path: Path, mounts: list[_Mount]) -> tuple[_Mount, PurePath]:
    """Returns the mount that holds a path, and the path within the mount's file system."""
    path = path.resolve()
    # A later mount covers an earlier one at the same point.
    candidates = [mount for mount in reversed(mounts) if path.is_relative_to(mount.point)]
    mount = max(candidates, key=lambda mount: len(mount.point.parts))
    return mount, mount.root / path.relative_to(mount.point)
