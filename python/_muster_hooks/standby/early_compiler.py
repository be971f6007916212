"""Imports torch's compiler in a standby, and hides it until the program imports it.

The import reads hundreds of variables. If the program has changed one of them by then, this process
cannot give the result of a cold start, and the shim replaces it.
"""

from __future__ import annotations

import os
import sys

from .connections import SHIM_SOCKET, open_socket, read_line, tell_shim
from .observer import COMPILER, COMPILER_PACKAGES, Observer

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, NoReturn


class EarlyCompiler:
    """The loader of the hidden packages."""

    def __init__(self, observer: Observer) -> None:
        self._observer = observer
        self._torch = vars(sys.modules["torch"])
        # The variables that the import has read or set, with their values before it.
        self._inputs: dict[str, str | None] = {}
        self._modules: dict[str, Any] = {}
        self._attributes: dict[str, Any] = {}
        self._variables: dict[str, str] = {}

    def load(self, changed_variables: set[str]) -> bool:
        """Runs the import. Returns False if the program could notice, and needs another process."""
        variables = dict(os.environ)
        attributes = dict(self._torch)
        state = random_states()

        names = self._import()
        self._variables = dict(dict(os.environ).items() - variables.items())
        if names is None or random_states() != state or variables.keys() - os.environ.keys():
            return False
        self._inputs = {name: variables.get(name) for name in names | self._variables.keys()}
        if changed_variables & self._inputs.keys():
            return False

        self._hide(variables, attributes)
        self._observer.substitute = self._substitute
        return True

    def _import(self) -> set[str] | None:
        """Returns the names of the variables that the import has read, or None if it listed all."""
        names: set[str] = set()
        has_listed = False
        environ: Any = type(os.environ)
        original_getitem = environ.__getitem__
        original_iter = environ.__iter__

        def getitem(variables: Any, name: Any) -> Any:
            names.add(os.fsdecode(name))
            return original_getitem(variables, name)

        def iterate(variables: Any) -> Any:
            nonlocal has_listed
            has_listed = True
            return original_iter(variables)

        environ.__getitem__ = getitem
        environ.__iter__ = iterate
        self._observer.is_paused = True
        try:
            __import__(COMPILER)
        finally:
            self._observer.is_paused = False
            environ.__getitem__ = original_getitem
            environ.__iter__ = original_iter
        return None if has_listed else names

    def _hide(self, variables: dict[str, str], attributes: dict[str, Any]) -> None:
        for name in self._variables:
            if name in variables:
                os.environ[name] = variables[name]
            else:
                del os.environ[name]

        for name in list(sys.modules):
            if ".".join(name.split(".")[:2]) in COMPILER_PACKAGES:
                self._modules[name] = sys.modules.pop(name)

        for name, value in list(self._torch.items()):
            if f"torch.{name}" in COMPILER_PACKAGES:
                self._attributes[name] = self._torch.pop(name)
            elif attributes.get(name, value) is not value:
                self._attributes[name] = value
                self._torch[name] = attributes[name]

    def _substitute(self, spec: Any) -> Any:
        spec.loader = self
        return spec

    def _check(self, package: str) -> None:
        for name, value in self._inputs.items():
            if os.environ.get(name) != value:
                start_again(f"the variable {name}")
        if change := self._observer.other_change(package):
            start_again(change)

    def create_module(self, _spec: Any) -> None:
        return None

    def exec_module(self, module: Any) -> None:
        self._check(module.__name__)
        self._observer.substitute = None
        os.environ.update(self._variables)
        sys.modules.update(self._modules)
        self._torch.update(self._attributes)


def is_pending() -> bool:
    """Whether torch is imported, and its compiler is not."""
    return "torch" in sys.modules and not any(name in sys.modules for name in COMPILER_PACKAGES)


def random_states() -> list[object]:
    """Returns the states of the global random generators, which a program may have seeded."""
    state: list[object] = [sys.modules["torch"].get_rng_state().tolist()]
    if random := sys.modules.get("random"):
        state.append(random.getstate())
    return state


def start_again(change: str) -> NoReturn:
    """Has the shim kill the replica, so that no handler of the program runs."""
    try:
        shim = open_socket(SHIM_SOCKET)
        reason = f"the program has changed {change} before `import {COMPILER}`"
        tell_shim(shim, "outdated", reason=reason)
        read_line(shim)
    finally:
        os._exit(1)
