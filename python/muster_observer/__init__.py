"""Observes a training that does not import Muster (docs/development/adr/0089-findings.md).

The shim installs this package as `_muster_observer`. This file runs in every Python of a replica,
so it only waits for the program to import a library that can be observed.
"""

from __future__ import annotations

import sys

# The program may replace these later, as gevent does.
from _thread import allocate_lock, get_ident, start_new_thread

__all__ = ["allocate_lock", "get_ident", "load", "report_failure", "start", "start_new_thread"]

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_LIGHTNING_LOGGING = "trainer.connectors.logger_connector.logger_connector"
_LIGHTNING_DEVICES = "trainer.connectors.accelerator_connector"
# For each module of a library, the module of this package and the function that is called with it.
ATTACHMENTS = {
    "torch": ("hooks", "attach"),
    "transformers.trainer_callback": ("trainer", "attach"),
    f"lightning.pytorch.{_LIGHTNING_LOGGING}": ("lightning", "attach"),
    f"pytorch_lightning.{_LIGHTNING_LOGGING}": ("lightning", "attach"),
    f"lightning.pytorch.{_LIGHTNING_DEVICES}": ("lightning_ranks", "attach"),
    f"pytorch_lightning.{_LIGHTNING_DEVICES}": ("lightning_ranks", "attach"),
    "lightning.fabric.connector": ("lightning_ranks", "attach"),
    "lightning_fabric.connector": ("lightning_ranks", "attach"),
    "deepspeed.comm.comm": ("deepspeed", "attach"),
    "keras.src.callbacks": ("keras", "attach"),
    "tf_keras.src.callbacks": ("keras", "attach"),
}

# The modules of `muster` that attach their callbacks, in a job with `--auto-resume`.
if sys.modules["os"].environ.get("MUSTER_AUTO_RESUME") == "1":
    ATTACHMENTS.update(
        {
            "transformers.trainer": ("muster._auto_trainer", "attach"),
            "lightning.pytorch.trainer.trainer": ("muster._auto_lightning", "attach"),
            "pytorch_lightning.trainer.trainer": ("muster._auto_lightning", "attach"),
        }
    )

_PACKAGE = sys.modules[__name__]


def load(name: str) -> Any:
    # The package stays hidden from a program that imports none of the libraries.
    sys.modules[__name__] = _PACKAGE
    return __import__(name if "." in name else f"{__name__}.{name}", fromlist=[""])


def report_failure(part: str, error: Exception) -> None:
    """Leaves an event which says that a part of the observation has turned itself off."""
    try:  # noqa: SIM105 (contextlib is not loaded yet)
        load("channel").send_failure(part, error)
    except Exception:
        pass


def _attach(library: str) -> None:
    name, function = ATTACHMENTS[library]
    try:
        getattr(load(name), function)(sys.modules[library])
    except Exception as error:
        report_failure(library, error)


class _Finder:
    """Lets the other finders find a library, and attaches to it once it has been imported."""

    def __init__(self) -> None:
        self._is_searching = False

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        # Another finder may delegate to all finders in the same way.
        if name not in ATTACHMENTS or self._is_searching or name in sys.modules:
            return None
        self._is_searching = True
        try:
            finders = [finder for finder in sys.meta_path if hasattr(finder, "find_spec")]
            spec = next(filter(None, (it.find_spec(name, path, target) for it in finders)), None)
        finally:
            self._is_searching = False

        # A loader with a name belongs to this module alone.
        loader: Any = getattr(spec, "loader", None)
        if getattr(loader, "name", None) != name or not hasattr(loader, "__dict__"):
            return spec
        execute = loader.exec_module

        def exec_module(module: Any) -> None:
            vars(loader).pop("exec_module", None)
            execute(module)
            _attach(name)

        loader.exec_module = exec_module
        return spec


def start() -> None:
    # A fork of a warm-start server has its libraries already.
    for library in ATTACHMENTS:
        if library in sys.modules:
            _attach(library)
    sys.meta_path.insert(0, _Finder())
