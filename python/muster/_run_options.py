"""Turns the arguments of `muster.run` into options of the command."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from typing import Union

from ._command import UsageError

Value = Union[str, float, "os.PathLike[str]"]
Option = Union[Value, Sequence[Value], None]

# With these, the command leaves no job, or one that later calls would not find.
_REFUSED = {
    "data_dir": "set MUSTER_DATA_DIR",
    "server": "set MUSTER_SERVER",
    "token_file": "set MUSTER_TOKEN_FILE",
    "fetch": "call download() on the job",
    "rm": "call delete() on the job",
    **dict.fromkeys(["dry_run", "help", "pty", "search", "version"], "use the command"),
}


def flags(options: Mapping[str, Option]) -> list[str]:
    words = []
    problems = []
    for name, given in options.items():
        flag = "--" + name.replace("_", "-")
        for value in given if isinstance(given, (list, tuple)) else [given]:
            if value is None or value is False:
                continue
            if name in _REFUSED:
                problems.append(f"{name} is not an option of muster.run(); {_REFUSED[name]}")
            elif name == "secret" and not (isinstance(value, str) and "=" not in value):
                problems.append("secret takes names; put the values in os.environ")
            elif value is True:
                words.append(flag)
            elif isinstance(value, Mapping):
                problems.append(f"{name} takes no dictionary; write a list of strings")
            else:
                words.append(f"{flag}={word(value)}")
    if problems:
        raise UsageError("\n".join(problems))
    return words


def word(value: object) -> str:
    return os.fsdecode(value) if isinstance(value, os.PathLike) else str(value)


def env_file(variables: Mapping[str, Value]) -> str:
    """Returns the text for `--env-file`, whose format has no escapes."""
    lines = []
    for name, value in variables.items():
        if not name.isidentifier():
            raise UsageError(f"env has {name!r}, which is not a valid variable name")
        if re.search(r'\n|" \s*#', word(value)):
            raise UsageError(
                f"the value of {name} has a line break, or a # after a quotation mark; "
                "put it in os.environ, and name it in secret"
            )
        lines.append(f'{name}="{word(value)}"\n')
    return "".join(lines)
