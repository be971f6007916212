"""The variables that are not known before a restart, and that a standby therefore gets late.

A standby is only used if its imports did nothing with them. Copying the whole environment and
dropping the copy, as tqdm and fsspec do, does not count.
"""

from __future__ import annotations

import _weakref
import gc
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from typing import Any

# torchrun always sets this variable, and Muster never does.
TORCHRUN_VARIABLE = "TORCHELASTIC_ERROR_FILE"
TORCHRUN_VARIABLES = [
    TORCHRUN_VARIABLE,
    "TORCHELASTIC_RUN_ID",
    "TORCHELASTIC_RESTART_COUNT",
    "MASTER_PORT",
]
# A restart has these if the job has a checkpoint by then.
CHECKPOINT_VARIABLES = ["MUSTER_RESUME_DIR", "MUSTER_RESUME_STEP", "MUSTER_VERIFYING_RANK"]
# No import can reach the running generation through this port.
PLACEHOLDER = "0"
STRING_OPERATORS = ["add", "contains", "eq", "format", "getitem", "iter", "len", "mod", "ne", "str"]


def late_names(variables: Mapping[str, str]) -> list[str]:
    if TORCHRUN_VARIABLE in variables:
        return CHECKPOINT_VARIABLES + [name for name in TORCHRUN_VARIABLES if name in variables]

    # Muster sets both to the same port. Another one comes from a launcher, such as Lightning's.
    port = variables.get("MASTER_PORT")
    if port is not None and port != variables.get("PET_MASTER_PORT"):
        return [*CHECKPOINT_VARIABLES, "MASTER_PORT"]
    return CHECKPOINT_VARIABLES


def with_placeholders(variables: dict[str, str]) -> dict[str, str]:
    return {**variables, **dict.fromkeys(late_names(variables), PLACEHOLDER)}


class ListedName(str):
    """The name of a late variable, as an iteration over the environment yields it."""


class ListedValue(str):
    """The value of a late variable, which records any operation on it."""

    record_use: Callable[[], None]

    def __getattribute__(self, name: str) -> Any:
        object.__getattribute__(self, "record_use")()
        return object.__getattribute__(self, name)

    def __int__(self) -> int:
        self.record_use()
        return int(PLACEHOLDER)

    def __radd__(self, other: str) -> str:
        self.record_use()
        return other + PLACEHOLDER


def recording_operator(name: str) -> Callable[..., Any]:
    def operator(value: ListedValue, *arguments: object) -> Any:
        value.record_use()
        return getattr(PLACEHOLDER, name)(*arguments)

    return operator


for operator_name in STRING_OPERATORS:
    setattr(ListedValue, f"__{operator_name}__", recording_operator(f"__{operator_name}__"))


class UseRecorder:
    """Records which late variables are read by name, used or kept while it is entered."""

    def __init__(self, names: list[str]) -> None:
        self._names = names
        self._used: set[str] = set()
        self._handed_out: list[tuple[str, Any]] = []
        self._type: Any = type(os.environ)
        self._original_getitem = self._type.__getitem__
        self._original_iter = self._type.__iter__

    def __enter__(self) -> None:
        def getitem(variables: Any, name: Any) -> Any:
            value = self._original_getitem(variables, name)
            if type(name) is ListedName and isinstance(value, str):
                return self._hand_out(str(name), value)
            if os.fsdecode(name) in self._names:
                self._used.add(os.fsdecode(name))
            return value

        def iterate(variables: Any) -> Iterator[Any]:
            for name in self._original_iter(variables):
                yield ListedName(name) if isinstance(name, str) and name in self._names else name

        self._type.__getitem__ = getitem
        self._type.__iter__ = iterate

    def __exit__(self, *_: object) -> None:
        self._type.__getitem__ = self._original_getitem
        self._type.__iter__ = self._original_iter

    def _hand_out(self, name: str, value: str) -> str:
        if value != PLACEHOLDER:
            # An import has replaced the value.
            self._used.add(name)
            return value
        listed = ListedValue(value)
        listed.record_use = lambda: self._used.add(name)
        self._handed_out.append((name, _weakref.ref(listed)))
        return listed

    def used_names(self) -> set[str]:
        if any(reference() is not None for _, reference in self._handed_out):
            gc.collect()
        kept = {name for name, reference in self._handed_out if reference() is not None}
        changed = {name for name in self._names if os.environ.get(name) != PLACEHOLDER}
        return self._used | kept | changed


def set_late_values(names: list[str], variables: dict[str, str]) -> None:
    """Replaces the placeholders with the values that a cold start has in `variables`."""
    for name in names:
        if name in variables:
            os.environ[name] = variables[name]
        else:
            del os.environ[name]

    # Restore the order of a cold start, in which the variables that imports have set come last.
    entries: dict[bytes, bytes] = vars(os.environ)["_data"]
    inherited = [os.fsencode(name) for name in variables if name in os.environ]
    added = [name for name in entries if os.fsdecode(name) not in variables]
    for key in inherited + added:
        entries[key] = entries.pop(key)
