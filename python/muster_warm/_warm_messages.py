"""Lines of JSON with attached file descriptors. Each is answered before the next is sent."""

from __future__ import annotations

import json
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Any


def send(connection: socket.socket, message: object, fds: Sequence[int] = ()) -> None:
    line = json.dumps(message).encode() + b"\n"
    sent = socket.send_fds(connection, [line], fds) if fds else 0
    if sent < len(line):
        connection.sendall(line[sent:])


def try_send(client: socket.socket, message: object) -> None:
    """Sends a message, and ignores the error if the client was killed."""
    with suppress(OSError):
        send(client, message)


def receive(connection: socket.socket, fds: list[int]) -> Any:
    """Returns the next message, and appends its file descriptors to `fds`."""
    line = b""
    while not line.endswith(b"\n"):
        chunk, received, _, _ = socket.recv_fds(connection, 1 << 16, 4)
        fds += received
        if not chunk:
            raise ConnectionResetError("the other side has ended")
        line += chunk
    return json.loads(line)
