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


def with_later_times(earlier_name: str, name: str, since: float) -> str:
    """Gives `earlier_name` those timestamps of `name` that are from `since` until now."""
    first, last = since - _TOLERANCE_SECONDS, time.time() + _TOLERANCE_SECONDS
    timestamps = _TIMESTAMP.finditer(name)

    def renewed(earlier: re.Match[str]) -> str:
        own = next(timestamps, earlier)
        is_later = any(first <= moment <= last for moment in _moments(own))
        return own[0] if is_later else earlier[0]

    return _TIMESTAMP.sub(renewed, earlier_name)


def _moments(match: re.Match[str]) -> list[float]:
    """Returns what a timestamp means in local time and in UTC."""
    if not match[1]:
        return [float(match[0])]
    try:
        local = datetime.strptime("".join(match.groups("00")), "%Y%m%d%H%M%S")
    except ValueError:
        return []
    return [local.timestamp(), local.replace(tzinfo=timezone.utc).timestamp()]
