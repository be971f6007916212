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

_UPLOAD_VARIABLE = "MUSTER_CHECKPOINT_UPLOAD"
# In seconds. It is short because the gang's restart waits for this process, and the next
# generation uploads the rest.
_FLUSH_TIMEOUT_AFTER_EXCEPTION = 5


def resolve_upload(upload: str | os.PathLike[str] | None, folder: Path) -> str | None:
    """Validates the `upload` argument of `init`, and returns it as an absolute path or a URI."""
    location = os.environ.get(_UPLOAD_VARIABLE) if upload is None else os.fspath(upload)
    if not location:
        return None
    if re.match(r"\w+:/", location):
        if not re.fullmatch(r"s3://[\w.-]+(/(?!\.\.?(/|$))[^/\x00-\x1f]+)*/?", location):
            # The message omits the value, which may contain a password.
            raise ValueError("upload has to be a folder, or a string such as 's3://bucket/prefix'")
        return location.rstrip("/")
    if os.path.abspath(location) == os.path.abspath(folder):
        raise ValueError(
            f"upload is {location}, the folder itself; a shared folder needs no upload"
        )
    return os.path.abspath(location)


def needs_replication(folder: Path) -> bool:
    """Whether a folder is in the node's copy of the job's folder, and a copier can be started."""
    copy = os.environ.get("MUSTER_FOLDER_COPY")
    if not copy or not os.access(os.environ.get("MUSTER_BINARY", ""), os.X_OK):
        return False
    # In an image, the binary is a shell script, and not every image has a shell.
    if not os.path.exists("/bin/sh"):
        return False
    # The parent belongs to the job on this node, too.
    return Path(copy).resolve().parent in folder.resolve().parents


class Copier:
    def __init__(self, setup: Message, timeout: float, before_exit: Callable[[], None]) -> None:
        binary = os.environ.get("MUSTER_BINARY", "")
        if not os.access(binary, os.X_OK):
            raise Error(
                f"to upload from a container, set {_UPLOAD_VARIABLE} in its `env` in the manifest"
            )
        self._command = [binary, "copier", json.dumps(setup)]
        self._socket = setup["socket"]
        self._closed = threading.Event()
        # The copier exits when this pipe is closed, which happens however this process exits.
        read, write = os.pipe()
        self._pipe = os.fdopen(write, "wb", buffering=0)
        os.register_at_fork(after_in_child=self._pipe.close)
        threading.Thread(
            target=self._supervise, args=[read], name="muster-copier", daemon=True
        ).start()
        # Unlike atexit, this also works in the processes of multiprocessing.
        from multiprocessing.util import Finalize

        self._at_exit = Finalize(
            None, self._flush_and_close, (timeout, before_exit), exitpriority=0
        )

    def flush_and_close(self) -> None:
        """Does now what the exit of the process would do."""
        self._at_exit()

    def close(self) -> None:
        self._at_exit.cancel()
        self._closed.set()
        self._pipe.close()

    def _supervise(self, stdin: int) -> None:
        delay = 1
        while subprocess.call(self._command, stdin=stdin) not in (0, -signal.SIGTERM):
            if self._closed.wait(delay):
                break
            delay = min(delay * 2, 60)
        os.close(stdin)
        self._closed.set()

    def _flush_and_close(self, timeout: float, before_exit: Callable[[], None]) -> None:
        before_exit()
        if hasattr(sys, "last_value") or isinstance(sys.exc_info()[1], Exception):
            timeout = _FLUSH_TIMEOUT_AFTER_EXCEPTION
        # The job's events report an unfinished upload.
        with suppress(Error, OSError):
            self._flush(deadline=time.monotonic() + timeout)
        self.close()

    def _flush(self, deadline: float) -> None:
        connection = Connection(self._socket, timeout=0.1)
        connection.send({"flush": {}})
        while not self._closed.is_set() and time.monotonic() < deadline:
            with suppress(socket.timeout):
                connection.receive()
                return
