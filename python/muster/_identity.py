"""What tells this process's training apart from the others that its job runs."""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from ._connection import Message

_MAX_COMMAND_CHARS = 400
# Launchers and shells set these, to values that differ between ranks or restarts.
_VOLATILE_VARIABLE = re.compile(
    r"(MUSTER|TORCHELASTIC|TORCH_NCCL|MASTER|GROUP|ROLE|OMPI|PMIX?)_\w+"
    r"|(LOCAL_)?(RANK|WORLD_SIZE)|_|PWD|OLDPWD|SHLVL|HOSTNAME"
)
_RANK_OPTION = re.compile(r"--local[-_]rank=\d+")
_SECRET_NAME = r"[\w.+-]*(?:token|secret|password|(?:api|access|secret|private)[-_]?key)"
_SECRET_OPTION = re.compile(rf"--?{_SECRET_NAME}", re.IGNORECASE)
_SECRET_VALUE = re.compile(rf"({_SECRET_NAME}=|--?{_SECRET_NAME} +|://[^/:@ ]+:)[^ @]+", re.I)


def _current_directory() -> str:
    try:
        return os.getcwd()
    except FileNotFoundError:
        return "/"


# Read on import, because frameworks such as Hydra change it before they call the training.
_START_DIRECTORY = _current_directory()


def identify(name: str | None, folder: Path) -> Message:
    """Returns the identity that the shim compares with those of the job's other trainings."""
    script, *arguments = sys.argv or [""]
    arguments = [word for word in arguments if not _RANK_OPTION.fullmatch(word)]
    program = os.path.basename(script)
    start = portable_path(Path(_START_DIRECTORY))
    copy = os.environ.get("MUSTER_FOLDER_COPY")
    # The copy has another path on each node.
    words = [word.replace(copy, ".") if copy else word for word in arguments]
    command = [start, portable_path(Path(_START_DIRECTORY, script)), *words]
    return {
        "name": name,
        "program": program,
        "command": shlex.join(redact([program, *arguments]))[:_MAX_COMMAND_CHARS],
        "command_digest": digest(map(_without_replica_directory, command)),
        "variables_digest": digest(map(_without_replica_directory, sorted(_variables_of_script()))),
        "folder": portable_path(folder),
    }


def _without_replica_directory(text: str) -> str:
    """Replaces the directory that the agent creates for each start of a replica.

    It is found by its name, because a process that survives keeps that of an earlier generation.
    """
    uid = os.environ.get("MUSTER_JOB_UID")
    if not uid or uid not in text:
        return text
    return re.sub(rf"/[^\s:=,]*/{re.escape(uid)}-\d+-a\d+g\d+", "<replica>", text)


def is_in_new_directory(path: Path) -> bool:
    """Whether a path depends on a working directory that each process may have chosen itself."""
    directory = _current_directory()
    return directory != _START_DIRECTORY and path.is_relative_to(directory)


def portable_path(path: Path) -> str:
    """Makes a path within the node's copy of the job's folder relative to that copy."""
    if copy := os.environ.get("MUSTER_FOLDER_COPY"):
        resolved, base = path.resolve(), Path(copy).resolve()
        # The parent belongs to the job on this node, too.
        if base.parent in resolved.parents:
            return os.path.relpath(resolved, base)
    return str(path)


def local_path(portable: str) -> Path:
    """The reverse of `portable_path`."""
    if os.path.isabs(portable):
        return Path(portable)
    return Path(
        os.path.normpath(Path(os.environ.get("MUSTER_FOLDER_COPY", ""), portable))
    ).absolute()


def digest(words: Iterable[str]) -> str:
    return hashlib.sha256("\0".join(words).encode(errors="replace")).hexdigest()[:16]


def redact(words: list[str]) -> list[str]:
    """Hides the values of options whose names suggest a credential, and passwords in URLs."""
    return [
        "***" if _SECRET_OPTION.fullmatch(previous) else _SECRET_VALUE.sub(r"\1***", word)
        for previous, word in zip(["", *words], words)
    ]


def _variables_of_script() -> list[str]:
    """Returns the variables that this process started with, and the replica's command did not."""
    # Unlike `os.environ`, this file lacks what libraries have set since.
    with suppress(OSError, KeyError):
        initial = set(os.environ["MUSTER_INITIAL_VARIABLES"].split(","))
        entries = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
        named = ((entry.partition("=")[0], entry) for entry in entries if entry)
        return [
            entry
            for name, entry in named
            if name not in initial and not _VOLATILE_VARIABLE.fullmatch(name)
        ]
    return []
