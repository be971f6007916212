"""Copies the folder that was sent with the notebook into its home directory."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

# The packages that were sent as they are installed. The node has put them into the replica's layer.
SENT_PACKAGES = ".muster-packages"
FOLDER_PLACEHOLDER = "@MUSTER-FOLDER@"
# Marks the sent version of a file that has other content in the home.
CONFLICT_SUFFIX = ".sent"
# The digest of every directory.
DIRECTORY = "directory"
CHUNK_BYTES = 1 << 20


def install(home: Path) -> None:
    """Does nothing unless a folder was sent."""
    folder = os.environ.get("MUSTER_FOLDER_COPY")
    if not folder:
        return

    copy(Path(folder), home, os.environ.get("MUSTER_NOTEBOOK_FOLDER"))
    if os.environ.get("MUSTER_LAYER"):
        _adopt_packages(Path(folder, SENT_PACKAGES), Path(sysconfig.get_path("purelib")), home)


def copy(folder: Path, home: Path, name: str | None) -> None:
    """Brings the files that are new or changed since the last folder. `name` identifies this one.

    Nothing that the user has written is replaced. A deleted file returns only if it has changed.
    """
    record_file = home / ".muster" / "folder.json"
    try:
        record = json.loads(record_file.read_text())
    except (FileNotFoundError, ValueError):
        record = {}
    if name and record.get("name") == name:
        return

    _copy_repository(folder, home)
    previous: dict[str, str] = record.get("files", {})
    # The digests of the versions that were put beside the user's files, by their own paths.
    conflicts: dict[str, str] = record.get("conflicts", {})
    digests = {}
    for source in _entries(folder):
        path = source.relative_to(folder)
        digest = digests[str(path)] = _digest(source)
        if digest is None or previous.get(str(path)) == digest:
            continue

        target = _make_parents(home, path, previous) / path.name
        while True:
            place = str(target.relative_to(home))
            existing = _digest(target)
            sent = (previous if place == str(path) else conflicts).get(place)
            # A directory that was sent empty may have been filled.
            if existing in (None, digest) or (existing == sent and existing != DIRECTORY):
                break
            target = target.with_name(target.name + CONFLICT_SUFFIX)

        if existing != digest:
            _replace(source, target)
        if place != str(path):
            conflicts[place] = digest
            print(f"The home's version is kept; the sent {path} is {place}.", file=sys.stderr)

    record_file.parent.mkdir(exist_ok=True)
    partial = record_file.with_suffix(".partial")
    record = {"name": name, "files": {**previous, **digests}, "conflicts": conflicts}
    partial.write_text(json.dumps(record))
    partial.replace(record_file)


def _copy_repository(folder: Path, home: Path) -> None:
    """A repository of the home stays as it is, because two cannot be merged file by file."""
    if not (folder / ".git").is_dir() or os.path.lexists(home / ".git"):
        return
    partial = home / ".muster" / "git.partial"
    shutil.rmtree(partial, ignore_errors=True)
    shutil.copytree(folder / ".git", partial, copy_function=_copy_synced)
    # Git needs this directory, which is not sent if it is empty.
    (partial / "refs").mkdir(exist_ok=True)
    partial.replace(home / ".git")


def _copy_synced(source: str, target: str) -> None:
    _replace(Path(source), Path(target))


def _make_parents(home: Path, path: Path, previous: dict[str, str]) -> Path:
    """Returns the directory for `path`. It leads around the user's files and follows no link."""
    directory = home
    for name in path.parts[:-1]:
        directory /= name
        while (existing := _digest(directory)) not in (None, DIRECTORY):
            if existing == previous.get(str(directory.relative_to(home))):
                directory.unlink()
            else:
                directory = directory.with_name(directory.name + CONFLICT_SUFFIX)
        directory.mkdir(exist_ok=True)
    return directory


def _entries(folder: Path, is_top: bool = True) -> Iterator[Path]:
    """Yields the files, links and empty directories."""
    for entry in sorted(folder.iterdir()):
        if is_top and entry.name in (SENT_PACKAGES, ".muster", ".git"):
            continue
        if entry.is_dir() and not entry.is_symlink() and any(entry.iterdir()):
            yield from _entries(entry, is_top=False)
        else:
            yield entry


def _digest(path: Path) -> str | None:
    """Identifies the content of an entry. Returns `None` if there is none."""
    if path.is_symlink():
        return f"link to {os.readlink(path)}"
    if not path.exists():
        return None
    if not path.is_file():
        return DIRECTORY if path.is_dir() else "special file"

    digest = hashlib.sha256()
    with path.open("rb") as file:
        while chunk := file.read(CHUNK_BYTES):
            digest.update(chunk)
    return digest.hexdigest()


def _replace(source: Path, target: Path) -> None:
    if source.is_dir() and not source.is_symlink():
        target.unlink(missing_ok=True)
        target.mkdir()
        return

    partial = target.with_name(".muster-partial")
    partial.unlink(missing_ok=True)
    shutil.copy(source, partial, follow_symlinks=False)
    if not partial.is_symlink():
        # The record must not get ahead of the files if the power fails.
        with partial.open("rb") as file:
            os.fsync(file.fileno())
    partial.replace(target)


def _adopt_packages(sent: Path, site_packages: Path, home: Path) -> None:
    """Points editable packages to the home, and records that no sent package is from an index."""
    pointers = set()
    for file in (sent / "editable").glob("*"):
        text = file.read_text().replace(FOLDER_PLACEHOLDER, str(home))
        (site_packages / file.name).write_text(text)
        pointers.add(file.name)

    for listing in (sent / "site-packages").glob("*.dist-info/RECORD"):
        files = {line.partition(",")[0] for line in listing.read_text().splitlines()}
        origin = {"url": home.as_uri(), "dir_info": {"editable": bool(files & pointers)}}
        (site_packages / listing.parent.name / "direct_url.json").write_text(json.dumps(origin))
