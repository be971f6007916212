"""Attaches the hooks of a library once the program has imported it.

This file runs in every observed Python, so it only waits for those imports. It also measures how
long all imports take, which decides when the job can afford a standby.
"""

from __future__ import annotations

import os
import sys

from . import FOLDER, load, report_failure

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_LIGHTNING_LOGGING = "trainer.connectors.logger_connector.logger_connector"
_LIGHTNING_DEVICES = "trainer.connectors.accelerator_connector"
# For each module of a library, the module of this package whose `attach` is called with it.
ATTACHMENTS = {
    "shutil": "kernel_cache",
    "torch": "observer.hooks",
    "torch.distributed.elastic.rendezvous.dynamic_rendezvous": "node_order",
    "torch.distributed.rendezvous": "own_store",
    "transformers.trainer_callback": "observer.trainer",
    f"lightning.pytorch.{_LIGHTNING_LOGGING}": "observer.lightning",
    f"pytorch_lightning.{_LIGHTNING_LOGGING}": "observer.lightning",
    f"lightning.pytorch.{_LIGHTNING_DEVICES}": "lightning_ranks",
    f"pytorch_lightning.{_LIGHTNING_DEVICES}": "lightning_ranks",
    "lightning.fabric.connector": "lightning_ranks",
    "lightning_fabric.connector": "lightning_ranks",
    "deepspeed.comm.comm": "deepspeed_port",
    "keras.src.callbacks": "observer.keras",
    "tf_keras.src.callbacks": "observer.keras",
}

if os.environ.get("MUSTER_AUTO_RESUME") == "1":
    ATTACHMENTS.update(
        {
            "transformers.trainer": "auto_resume.trainer",
            "lightning.pytorch.trainer.trainer": "auto_resume.lightning",
            "pytorch_lightning.trainer.trainer": "auto_resume.lightning",
        }
    )

if os.path.exists(f"{FOLDER}/settings"):
    _PARSERS = (
        "absl.flags._flagvalues",
        "argparse",
        "click.core",
        "hydra.core.utils",
        "lightning.pytorch.cli",
        "lightning.pytorch.strategies.strategy",
        "pytorch_lightning.cli",
        "pytorch_lightning.strategies.strategy",
        "transformers.hf_argparser",
    )
    ATTACHMENTS.update(dict.fromkeys(_PARSERS, "settings.parsers"))


def _attach(library: str) -> None:
    try:
        load(ATTACHMENTS[library]).attach(sys.modules[library])
    except Exception as error:
        report_failure(library, error)


class _ImportClock:
    """Adds up the time of the imports, and keeps it in a file for the shim."""

    _RECORD_INTERVAL_SECONDS = 0.1

    def __init__(self) -> None:
        # Python has a lock for each module that is being imported.
        self._unfinished = sys.modules["_frozen_importlib"]._module_locks
        self._clock = os.times
        self._open = open
        self._previous = self._clock().elapsed
        self._seconds = 0.0
        self._next_record = 0.0

    def note_search(self) -> None:
        """Counts the time since the previous search, if this one is part of another import."""
        now = self._clock().elapsed
        if len(self._unfinished) > 1:
            self._seconds += now - self._previous
        self._previous = now
        if self._seconds >= self._next_record:
            self._next_record = self._seconds + self._RECORD_INTERVAL_SECONDS
            try:
                with self._open(f"{FOLDER}/import-times/{os.getpid()}", "wb") as record:
                    record.write(b"%d\n" % (self._seconds * 1000))
            except OSError:
                # The replica gets no standby, so the shim has not created the folder.
                self._next_record = float("inf")


class _Finder:
    """Lets the other finders find a library, and attaches to it once it has been imported."""

    def __init__(self) -> None:
        self._is_searching = False
        self._clock = _ImportClock()

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        self._clock.note_search()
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
