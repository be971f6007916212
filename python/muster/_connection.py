"""Lines of JSON over the replica's Unix socket."""

from __future__ import annotations

import json
import os
import socket
from typing import Any

Message = dict[str, Any]


class Error(RuntimeError):
    """Muster refuses a call, or cannot be reached."""


class Interrupted(BaseException):
    """The generation is over. It passes the `except Exception` of a training loop."""


class Connection:
    def __init__(self, path: str, timeout: float | None = None) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.settimeout(timeout)
        self._received = b""
        self._is_waiting = False
        try:
            # The address of a socket is limited to about 100 bytes.
            folder = os.open(os.path.dirname(path), os.O_PATH)
            try:
                self._socket.connect(f"/proc/self/fd/{folder}/{os.path.basename(path)}")
            finally:
                os.close(folder)
        except OSError as error:
            raise Error(f"cannot connect to MUSTER_SOCKET {path}: {error}") from error
        # The workers of a data loader would keep it open after this process has died.
        os.register_at_fork(after_in_child=self._socket.close)

    def close(self) -> None:
        self._socket.close()

    def send(self, message: Message) -> None:
        line = json.dumps(message, ensure_ascii=False) + "\n"
        self._socket.sendall(line.encode(errors="replace"))

    def receive(self) -> Message:
        while b"\n" not in self._received:
            more = self._socket.recv(65536)
            if not more:
                raise Error("the replica's shim has closed the connection")
            self._received += more
        line, self._received = self._received.split(b"\n", 1)
        message: Message = json.loads(line)
        return message

    def call(self, message: Message) -> Message:
        # It would take the reply to the other call for its own.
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
