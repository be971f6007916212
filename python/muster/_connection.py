"""The connection to the replica's shim: lines of JSON over a Unix socket."""

from __future__ import annotations

import json
import os
import socket
from contextlib import suppress
from typing import Any

Message = dict[str, Any]


class Error(RuntimeError):
    """Muster has refused a call, or cannot be reached."""


class Refused(Error):
    """The shim cannot tell which of the job's trainings a process belongs to."""


class Interrupted(BaseException):
    """The generation has ended. A training loop's `except Exception` must not catch this."""


class Connection:
    def __init__(self, path: str, timeout: float | None = None) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.settimeout(timeout)
        self._received = b""
        self._is_waiting = False
        try:
            # A socket address is limited to about 100 bytes, so connect through /proc.
            folder = os.open(os.path.dirname(path), os.O_PATH)
            try:
                self._socket.connect(f"/proc/self/fd/{folder}/{os.path.basename(path)}")
            finally:
                os.close(folder)
        except OSError as error:
            raise Error(f"cannot connect to MUSTER_SOCKET {path}: {error}") from error
        # The workers of a data loader would keep the socket open after this process has died.
        os.register_at_fork(after_in_child=self._socket.close)

    def close(self) -> None:
        self._socket.close()

    def shut_down(self) -> None:
        """Unlike `close`, this also ends the connection while another thread receives from it."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self.close()

    def send(self, message: Message) -> None:
        line = json.dumps(message, ensure_ascii=False) + "\n"
        self._socket.sendall(line.encode(errors="replace"))

    def receive(self) -> Message:
        while b"\n" not in self._received:
            chunk = self._socket.recv(65536)
            if not chunk:
                raise Error("the replica's shim has closed the connection")
            self._received += chunk
        line, self._received = self._received.split(b"\n", 1)
        message: Message = json.loads(line)
        return message

    def call(self, message: Message) -> Message:
        # A nested call would read the reply to the outer one.
        if self._is_waiting:
            raise Error("another call has not ended; use one thread, and no signal handler")
        self._is_waiting = True
        self.send(message)
        reply = self.receive()
        self._is_waiting = False
        if reply["reply"] == "error":
            raise Error(reply["why"])
        if reply["reply"] == "pause":
            raise Interrupted
        return reply
