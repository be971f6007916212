"""Records what a program has changed by the time at which torch first imports its compiler.

Optimizers and DistributedDataParallel do that on first use. The record tells the next generation's
standby whether it may run the import early (see `early_compiler`).
"""

from __future__ import annotations

import os
import sys

from .. import FOLDER, forget_modules

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

COMPILER = "torch._dynamo"
COMPILER_PACKAGES = (COMPILER, "torch._inductor")
# The shim reads the file `PID` in this folder, and removes those of processes that have ended.
RECORDS = os.path.join(FOLDER, "compiler-imports")
# The other lines of a record are names of variables, which have no `=`.
IMPORTED = "=imported"
OTHER_CHANGE = "=other"


class Observer:
    """Watches the finder of torch's own folder, so it does not touch any other import."""

    def __init__(self) -> None:
        self._variables = _snapshot_variables()
        self._first_folder = sys.path[0]
        self._pid = os.getpid()
        # Supplies the specs of the compiler's packages if they were imported early.
        self.substitute: Callable[[Any], Any] | None = None
        self.is_paused = False

        try:
            self.is_watching = self._watch()
        except Exception:
            self.is_watching = False

    def _watch(self) -> bool:
        self._directory = os.stat(".")
        path_finder = sys.modules["_frozen_importlib_external"].PathFinder
        torch = path_finder.find_spec("torch")
        if torch is None or not torch.submodule_search_locations or not torch.has_location:
            return False

        finder = path_finder._path_importer_cache(torch.submodule_search_locations[0])
        self._find_original = finder.find_spec
        finder.find_spec = self._find_spec
        return True

    def _find_spec(self, name: str, target: Any = None) -> Any:
        spec = self._find_original(name, target)
        if spec is None or name not in COMPILER_PACKAGES or self.is_paused:
            return spec
        if not any(package in sys.modules for package in COMPILER_PACKAGES):
            self._record(name)
        return self.substitute(spec) if self.substitute else spec

    def changed_variables(self) -> set[str]:
        return {os.fsdecode(name) for name, _ in self._variables ^ _snapshot_variables()}

    def other_change(self, package: str) -> str | None:
        """Names what else could give the import of `package` another result than an early one."""
        torch: Any = sys.modules["torch"]
        if package != COMPILER:
            return "the order of imports"
        if not os.path.samestat(os.stat("."), self._directory):
            return "the working directory"
        # Python itself puts the program's folder first.
        if self._first_folder not in sys.path[:2]:
            return "sys.path"
        if torch.get_default_dtype() != torch.float32 or torch._C._len_torch_function_stack():
            return "the default type or device of tensors"
        if torch.manual_seed is not torch.random.manual_seed:
            return "torch.manual_seed"
        return None

    def _record(self, package: str) -> None:
        # Forks add to the record of the process whose standby they would descend from.
        try:
            changes = {OTHER_CHANGE} if self.other_change(package) else self.changed_variables()
            lines = {os.fsencode(f"{change}\n") for change in changes | {IMPORTED}}
            with open(f"{RECORDS}/{self._pid}", "a+b") as record:
                record.seek(0)
                record.write(b"".join(sorted(lines.difference(record))))
        except Exception:
            # Without a record, as with a torch that lacks these functions, the import stays late.
            return


def _snapshot_variables() -> set[tuple[bytes, bytes]]:
    """Bypasses the methods of `os.environ`, whose calls a standby counts as the program's."""
    return set(vars(os.environ)["_data"].items())


def parse_record(record: str) -> set[str] | None:
    """Returns the names of the changed variables, or None if the import has to stay late."""
    lines = set(record.splitlines())
    return lines - {IMPORTED} if IMPORTED in lines and OTHER_CHANGE not in lines else None


def start(earlier_modules: set[str], finish_startup: Callable[[], None]) -> None:
    """Starts a Python that has no standby."""
    Observer()
    forget_modules(earlier_modules)
    finish_startup()
