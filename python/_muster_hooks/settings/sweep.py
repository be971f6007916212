"""Joins the settings of the jobs that one process runs in turn, as in a multirun of Hydra."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

MAX_LISTED = 8
_UNSET = object()


class Sweep:
    """The distinct values that each setting has had in the jobs so far."""

    def __init__(self, values: dict[str, list[Any]] | None = None) -> None:
        self._values = values

    def with_job(self, job: dict[str, Any]) -> Sweep:
        if self._values is None:
            return Sweep({name: [value] for name, value in job.items()})
        values = {}
        for name in {**self._values, **job}:
            earlier, value = self._values.get(name, [_UNSET]), job.get(name, _UNSET)
            is_new = value not in earlier and len(earlier) <= MAX_LISTED
            values[name] = [*earlier, value] if is_new else earlier
        return Sweep(values)

    def settings(self) -> dict[str, Any]:
        values = self._values or {}
        return {name: it[0] if len(it) == 1 else _varied(it) for name, it in values.items()}


def _varied(values: list[Any]) -> str:
    import json

    # The shim could not recognize a secret that is joined with other texts.
    if len(values) > MAX_LISTED or any(type(it) in (str, list) for it in values):
        return "varied"
    return "varied: " + ", ".join("unset" if it is _UNSET else json.dumps(it) for it in values)
