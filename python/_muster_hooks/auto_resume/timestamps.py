"""Recognizes the time in the name of a folder, such as `outputs/2027-01-05/03-37-21`."""

from __future__ import annotations

import re
import time
from datetime import datetime, timezone

# A date with a time of day, or the seconds since the epoch.
_TIMESTAMP = re.compile(
    r"(?<!\d)(?:(20\d\d)\D?(\d\d)\D?(\d\d)\D?(\d\d)\D?(\d\d)(?:\D?(\d\d))?|\d{10})(?!\d)"
)
# A name may lack the seconds, and the clocks of nodes differ.
_TOLERANCE_SECONDS = 60


def differs_by_later_time(name: str, earlier_name: str, since: float) -> bool:
    """Whether two names differ only in timestamps, and `name` has one from `since` until now."""
    if _TIMESTAMP.sub("\0", name) != _TIMESTAMP.sub("\0", earlier_name):
        return False
    first, last = since - _TOLERANCE_SECONDS, time.time() + _TOLERANCE_SECONDS
    pairs = zip(_TIMESTAMP.finditer(name), _TIMESTAMP.finditer(earlier_name))
    changed = [own for own, earlier in pairs if own[0] != earlier[0]]
    return all(any(first <= moment <= last for moment in _moments(it)) for it in changed)


def _moments(match: re.Match[str]) -> list[float]:
    """Returns what a timestamp means in local time and in UTC."""
    if not match[1]:
        return [float(match[0])]
    try:
        local = datetime.strptime("".join(match.groups("00")), "%Y%m%d%H%M%S")
    except ValueError:
        return []
    return [local.timestamp(), local.replace(tzinfo=timezone.utc).timestamp()]
