"""Splits a command line into options without knowing the parser that it is meant for."""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from typing import NamedTuple

_OPTION = re.compile(r"--?([A-Za-z][^=]*)(?:=(.*))?", re.DOTALL)


class Argument(NamedTuple):
    name: str
    """Without leading dashes, and with dashes for underscores."""
    values: list[str]
    words: list[str]
    """As the user wrote it."""


def split(words: Sequence[str]) -> list[Argument]:
    arguments: list[Argument] = []
    for word in words:
        if match := _OPTION.fullmatch(word):
            values = [] if match[2] is None else [match[2]]
            arguments.append(Argument(match[1].replace("_", "-"), values, [word]))
        elif arguments:
            arguments[-1].values.append(word)
            arguments[-1].words.append(word)
        else:
            arguments.append(Argument("", [word], [word]))
    return arguments


def values_of(arguments: Sequence[Argument], *names: str) -> list[str]:
    """Returns the values of the last option that has one of these names."""
    return next((item.values for item in reversed(arguments) if item.name in names), [])


def warn_of_ignored(words: Sequence[str]) -> None:
    if words:
        print(f"warning: these arguments have no effect: {' '.join(words)}", file=sys.stderr)
