"""Keeps the replica's `muster copier` running, which uploads and fetches checkpoints."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from ._connection import Connection, Error, Message

UPLOAD = "MUSTER_CHECKPOINT_UPLOAD"
# After an exception the gang waits to start again, and the next generation uploads the rest.
_SECONDS_AFTER_EXCEPTION = 5


def storage(upload: str | os.PathLike[str] | None, folder: Path) -> str | None:
    """Checks the argument of `init`."""
    place = os.environ.get(UPLOAD) if upload is None else os.fspath(upload)
    if not place:
        return None
    if re.match(r"\w+:/", place):
        if not re.fullmatch(r"s3://[\w.-]+(/(?!\.\.?(/|$))[^/\x00-\x1f]+)*/?", place):
            # It is not repeated, because it may have a password in it.
            raise ValueError("upload has to be a folder, or a string such as 's3://bucket/prefix'")
        return place.rstrip("/")
    if os.path.abspath(place) == os.path.abspath(folder):
        raise ValueError(f"upload is {place}, the folder itself; a shared folder needs no upload")
    return os.path.abspath(place)


class Copier:
    def __init__(self, setup: Message, timeout: float, before_exit: Callable[[], None]) -> None:
        binary = os.environ.get("MUSTER_BINARY", "")
        if not os.access(binary, os.X_OK):
            raise Error(f"to upload from a container, set {UPLOAD} in its `env` in the manifest")
        self._command = [binary, "copier", json.dumps(setup)]
        self._socket = setup["socket"]
        self._closed = threading.Event()
        # The copier ends when this pipe is closed, however this process ends.
        read, write = os.pipe()
        self._pipe = os.fdopen(write, "wb", buffering=0)
        os.register_at_fork(after_in_child=self._pipe.close)
        threading.Thread(target=self._run, args=[read], name="muster-copier", daemon=True).start()
        # Unlike atexit, this also works in the processes of multiprocessing.
        from multiprocessing.util import Finalize

        self._at_exit = Finalize(None, self._finish, (timeout, before_exit), exitpriority=0)

    def close(self) -> None:
        self._at_exit.cancel()
        self._closed.set()
        self._pipe.close()

    def _run(self, stdin: int) -> None:
        pause = 1
        while subprocess.call(self._command, stdin=stdin) not in (0, -signal.SIGTERM):
            if self._closed.wait(pause):
                break
            pause = min(pause * 2, 60)
        os.close(stdin)
        self._closed.set()

    def _finish(self, timeout: float, before_exit: Callable[[], None]) -> None:
        before_exit()
        if hasattr(sys, "last_value") or isinstance(sys.exc_info()[1], Exception):
            timeout = _SECONDS_AFTER_EXCEPTION
        # The job's events tell of an upload that was not finished.
        with suppress(Error, OSError):
            self._flush(until=time.monotonic() + timeout)
        self.close()

    def _flush(self, until: float) -> None:
        connection = Connection(self._socket, timeout=0.1)
        connection.send({"flush": {}})
        while not self._closed.is_set() and time.monotonic() < until:
            with suppress(socket.timeout):
                connection.receive()
                return
