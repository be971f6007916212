"""The files that a standby's imports have read. If one changes, the standby is out of date."""

from __future__ import annotations

import os
import sys
import time

from .guard import is_opened_for_writing
from .process import stamp

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

IGNORED_FOLDERS = ("/proc/", "/sys/", "/dev/")
MODULE_SUFFIXES = (".py", ".so", ".pth", "-info", ".egg-link")


class Dependencies:
    def __init__(self, own_folders: list[str]) -> None:
        """`own_folders` is where the program's own modules are."""
        self._started = time.time_ns()
        self._own_folders = own_folders
        self._listings = {folder: module_entries(folder) for folder in [*own_folders, *sys.path]}
        self._files_read: set[str] = set()
        self._files_written: set[str] = set()
        self._modules: set[str] = set()
        self._stamps: dict[str, object] = {}

    def record(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Takes one of Python's audit events."""
        if event == "import":
            self._modules.add(arguments[0].partition(".")[0])
        elif event == "open" and not isinstance(arguments[0], int):
            path = os.path.abspath(os.fsdecode(arguments[0]))
            files = self._files_written if is_opened_for_writing(arguments) else self._files_read
            files.add(path)

    def finish(self) -> str | None:
        """Notes the state of the files. Returns one that changed while the imports ran."""
        self._modules.update(name.partition(".")[0] for name in list(sys.modules))
        for path in (self._files_read | loaded_files()) - self._files_written:
            if path.startswith(IGNORED_FOLDERS) or path.endswith(".pyc") or os.path.isdir(path):
                continue
            found = stamp(path)
            self._stamps[path] = found
            if found and self._started <= found[0] <= time.time_ns():
                return path
        return None

    def change(self) -> str | None:
        """Describes a change after which the imports could have another result."""
        for folder, entries in self._listings.items():
            for entry in sorted(entries ^ module_entries(folder)):
                if folder not in self._own_folders or entry.partition(".")[0] in self._modules:
                    return f"{os.path.join(folder, entry)} was added or removed"

        for path, expected in self._stamps.items():
            if stamp(path) != expected:
                return f"{path} has changed"
        return None


def module_entries(folder: str) -> set[str]:
    """Returns the entries of a folder that Python could import, or that describe a package."""
    try:
        entries = os.listdir(folder or ".")
    except OSError:
        return set()
    return {
        entry
        for entry in entries
        if entry.endswith(MODULE_SUFFIXES)
        or (entry.isidentifier() and os.path.exists(os.path.join(folder, entry, "__init__.py")))
    }


def loaded_files() -> set[str]:
    files = set()
    for module in list(sys.modules.values()):
        if issubclass(type(module), type(sys)):
            # Plain attribute access would make lazy modules load.
            file = object.__getattribute__(module, "__dict__").get("__file__")
            if isinstance(file, str) and os.path.isabs(file):
                files.add(file)
    return files
