"""Reads the addresses that initializers have downloaded."""

from __future__ import annotations

_ARCHIVES = (".tar", ".tar.gz", ".tgz", ".zip")


def local_folder(address: str) -> str | None:
    """Returns the path of the folder that a `file://` address names, if it names one."""
    if not address.startswith("file://") or address.endswith(_ARCHIVES):
        return None
    path = address.removeprefix("file://")
    # Without `./`, a path that is missing would be taken for a repository of the hub.
    return path if path.startswith(("/", "./", "../")) else f"./{path}"
