"""Reads the addresses of mounts, and those that initializers have downloaded."""

from __future__ import annotations

from pathlib import Path

_ARCHIVES = (".tar", ".tar.gz", ".tgz", ".zip")


def local_folder(address: str) -> str | None:
    """Returns the path of the folder that a `file://` address names, if it names one."""
    if not address.startswith("file://") or address.endswith(_ARCHIVES):
        return None
    path = address.removeprefix("file://")
    # Without `./`, a path that is missing would be taken for a repository of the hub.
    return path if path.startswith(("/", "./", "../")) else f"./{path}"


def mounted_address(mounts: str, path: Path) -> str | None:
    """Returns the address that a value of MUSTER_MOUNTS has at `path`."""
    for mount in mounts.split(","):
        address, _, target = mount.rpartition(":")
        if address and Path(target) == path:
            return address
    return None
