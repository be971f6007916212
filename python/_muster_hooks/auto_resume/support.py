"""Checks whether `--auto-resume` supports a training, and tells the user if it does not."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from muster._best_model import process_group
from muster._connection import Connection, Error
from muster._ranks import Ranks, is_first_in_replica

from ..observer import hooks

_MAX_NOTICE_CHARS = 200
_notices: set[str] = set()


def find_ranks(rank: int, size: int, local_rank: int) -> Ranks | None:
    """Checks the framework's view against the job's: all processes have to train together."""
    given = Ranks.from_environment()
    replicas = int(os.environ["MUSTER_GANG_SIZE"])
    group = process_group()
    if group and group.get_world_size() != size:
        refuse("only some of the job's processes take part in it")
        return None
    if given.size == size:
        return given
    # The framework has started the other processes of each replica itself.
    if given.local_size == 1 and size % replicas == 0:
        return Ranks(rank, size, local_rank, size // replicas)
    refuse(f"the job has {given.size} processes, but this training has {size}")
    return None


def is_supported(name: str, version: str, oldest: tuple[int, int], needs: dict[Any, str]) -> bool:
    """`needs` has the private attributes that are used, separated by spaces, for each object."""
    numbers = tuple(int(number) for number in re.findall(r"\d+", version)[:2])
    missing = [
        it for owner, names in needs.items() for it in names.split() if not hasattr(owner, it)
    ]
    if numbers < oldest:
        refuse(f"{name} {version} is older than {oldest[0]}.{oldest[1]}")
    elif missing:
        refuse(f"{name} {version} is not supported, because it has no `{missing[0]}`")
    return numbers >= oldest and not missing


def refuse(reason: str) -> None:
    """The training goes on without checkpoints."""
    notify(f"--auto-resume does not save this training: {reason}")


def say(text: str) -> None:
    if is_first_in_replica():
        sys.stderr.write(f"muster: {text}\n")


def notify(text: str) -> None:
    """Prints a warning once, and makes it an event of the job."""
    if text in _notices or not is_first_in_replica():
        return
    _notices.add(text)
    say(text)
    with suppress(Error, OSError):
        connection = Connection(os.environ["MUSTER_SOCKET"])
        connection.send({"observe": {}})
        connection.send({"failure": text[:_MAX_NOTICE_CHARS]})
        connection.close()


def report_resume_difference(step: int, differences: Sequence[str]) -> None:
    """Tells the user that a repeated step differs from the same step before the restart.

    Any rank may call this. `differences` are short phrases without data, such as "its batch".
    """
    *others, last = differences or ["its result"]
    listed = f"{', '.join(others)} and {last}" if others else last
    # The first difference is the cause of any later ones.
    hooks.facts.setdefault("resume_difference", {"step": step, "subject": listed})
    with suppress(OSError, ValueError):
        sys.stderr.write(f"muster: after the restart, step {step} differs in {listed}\n")
