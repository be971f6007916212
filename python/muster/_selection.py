"""Finds out which of the job's trainings this process belongs to, and where its folder is."""

from __future__ import annotations

import atexit
import functools
import os
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

from ._connection import Connection, Message, Refused
from ._folders import Folders
from ._identity import identify, is_in_new_directory, local_path
from ._ranks import Ranks

# As long as the shim waits beyond `timeout` for the ranks to verify a checkpoint.
_EXTRA_WAIT_MILLISECONDS = 60_000
_is_watching_exit = False
_has_failed = False


class Selection:
    """The shim's answer. Its connection stays open, so that the shim sees how the process ends."""

    def __init__(self, socket: str, ranks: Ranks, name: str | None, folder: Path) -> None:
        self.identity = identify(name, folder)
        self.number = 1
        self.job: Message | None = None
        """The command and the variables in the job's manifest."""
        self.others: list[str] = []
        """The commands of some other trainings of the job that have checkpoints."""
        self.error_unless_trained: str | None = None
        """Fails the process at its exit. A step or a checkpoint clears it."""
        self.is_reader = False
        """Whether the process only reads the checkpoints of another program's training."""
        self.must_search = False
        """Whether the folder may hold checkpoints that a restored coordinator does not know."""
        self.on_finished: Callable[[], None] | None = None
        self._pid = os.getpid()
        self._ranks, self._requested = ranks, folder
        self._recorded: str | None = None
        self.has_checkpoints = False
        restarts = os.environ.get("TORCHELASTIC_RESTART_COUNT", "")
        self._restarts = int(restarts) if restarts.isdecimal() else 0
        self._connection = Connection(socket)

    def request(self, timeout: int, *, may_read: bool) -> None:
        has_moved = is_in_new_directory(self._requested)
        if has_moved:
            # This folder may become that of all ranks, which use it only if they see it. The
            # session reports a folder that cannot be created.
            with suppress(OSError):
                self._requested.mkdir(parents=True, exist_ok=True)

        call = {
            "rank": self._ranks.rank,
            "local_rank": self._ranks.local_rank,
            "local_size": self._ranks.local_size,
            "timeout": timeout + _EXTRA_WAIT_MILLISECONDS,
            "restarts": self._restarts,
            "needs_folder": has_moved,
            "identity": self.identity,
        }
        self._connection.send({"select": {**call, "may_read": may_read}})
        reply = self._connection.receive()
        if reply["reply"] == "offered":
            # Few programs get here, so the others do not wait for this import.
            from ._readers import is_reader

            if is_reader():
                self.is_reader = self.has_checkpoints = True
                self.number, self._recorded = reply["number"], reply["folder"]
                return
            self._connection.send({"select": call})
            reply = self._connection.receive()

        if reply["reply"] == "refused":
            raise Refused(reply["why"])
        # Any other reply is from a job without checkpoints.
        if reply["reply"] == "selected":
            self.number, self.job, self.others = reply["number"], reply["job"], reply["others"]
            self._recorded, self.has_checkpoints = reply["folder"], reply["has_checkpoints"]
            self.must_search = reply["must_search"]
            _watch_exit()
            atexit.register(self._report_end)

    def close(self) -> None:
        atexit.unregister(self._report_end)
        self._connection.close()

    @property
    def folder_name(self) -> str:
        job = f"{os.environ['MUSTER_JOB']}-{os.environ['MUSTER_JOB_UID'][:8]}"
        return job if self.number == 1 else f"{job}-{self.number}"

    def is_command_of_job(self) -> bool:
        """Whether the job's command names this program itself, as the coordinator decides it."""
        program = self.identity["program"]
        words = self.job["command"] if self.job else []
        return any(
            (" " not in word and os.path.basename(word) == program)
            or (previous == "-m" and program in ("__main__.py", f"{word.rpartition('.')[2]}.py"))
            for previous, word in zip(["", *words], words)
        )

    def root(self, *, has_upload: bool) -> Path:
        """Returns the training's folder: the one with its checkpoints, or else one for all."""
        own = self._requested / self.folder_name
        if self._recorded is None or Folders(own).has_checkpoints():
            return own

        recorded = local_path(self._recorded) / self.folder_name
        is_in_copy = not os.path.isabs(self._recorded)
        has_moved = is_in_new_directory(self._requested)
        if not self.has_checkpoints:
            may_differ = has_moved or (self._restarts > 0 and not has_upload)
            is_usable = may_differ and (is_in_copy or recorded.parent.is_dir())
            return recorded if is_usable else own

        is_visible = Folders(recorded).has_checkpoints()
        # With an upload, each node may have a folder of its own, into which it fetches the files.
        is_usable = (has_moved and is_visible) if has_upload else (has_moved or is_visible)
        if not (is_in_copy or is_usable) or recorded.resolve() == own.resolve():
            return own
        self._ranks.warn(
            f"this training continues in {recorded}, where its checkpoints are; to use "
            f"{self._requested} instead, move that folder there while the job is stopped"
        )
        return recorded

    def _report_end(self) -> None:
        if _has_failed or hasattr(sys, "last_value") or os.getpid() != self._pid:
            return

        if self.error_unless_trained:
            # An exit handler has no other way to change the exit code.
            try:
                sys.stdout.flush()
                self._ranks.warn(f"error: {self.error_unless_trained}")
            finally:
                os._exit(1)

        if self.on_finished:
            self.on_finished()
        with suppress(OSError):
            self._connection.send({"finished": {}})


def _watch_exit() -> None:
    """Wraps `sys.exit`, because an exit handler cannot see the exit code."""
    global _is_watching_exit
    if _is_watching_exit:
        return
    _is_watching_exit = True
    # Libraries such as wandb wrap it, too.
    previous = sys.exit

    @functools.wraps(previous)
    def exit_and_record_failure(*arguments: Any, **options: Any) -> NoReturn:
        global _has_failed
        try:
            previous(*arguments, **options)
        except SystemExit as request:
            # In another thread, it ends only that thread.
            if threading.current_thread() is threading.main_thread():
                code = request.code
                _has_failed = code is not None and not (isinstance(code, int) and code == 0)
            raise

    sys.exit = exit_and_record_failure
