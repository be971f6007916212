"""The sockets between the shim, a standby interpreter, and the process that it replaces."""

from __future__ import annotations

import _socket
import marshal
import os
import sys

from .. import FOLDER as MUSTER_FOLDER

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

FOLDER = os.path.join(MUSTER_FOLDER, "standbys")
SHIM_SOCKET = "shim.sock"
# Files that the imports open must get the same numbers as in a cold start.
FIRST_PRIVATE_DESCRIPTOR = 900
MAX_REASON_LENGTH = 300
DESCRIPTOR_BYTES = 4


def move_away(descriptor: int) -> int:
    """Gives a descriptor a number that the program is unlikely to reach, and returns it."""
    number = FIRST_PRIVATE_DESCRIPTOR
    while os.path.lexists(f"/proc/self/fd/{number}"):
        number += 1
    os.dup2(descriptor, number, inheritable=False)
    os.close(descriptor)
    return number


def open_socket(name: str, *, listens: bool = False) -> _socket.socket:
    """Connects to a socket in `FOLDER`, or creates one."""
    opened = _socket.socket(fileno=move_away(_socket.socket(_socket.AF_UNIX).detach()))
    # The address of a socket is too short for the folder's path.
    folder = os.open(FOLDER, os.O_PATH)
    try:
        if listens:
            opened.bind(f"/proc/self/fd/{folder}/{name}")
            opened.listen()
        else:
            opened.connect(f"/proc/self/fd/{folder}/{name}")
    except OSError:
        opened.close()
        raise
    finally:
        os.close(folder)
    return opened


def tell_shim(shim: _socket.socket, kind: str, **fields: int | str) -> None:
    """Sends a line of JSON. Importing `json` would slow down every start."""
    members = [f'"{name}":{to_json(value)}' for name, value in {"kind": kind, **fields}.items()]
    shim.sendall(("{" + ",".join(members) + "}\n").encode())


def to_json(value: int | str) -> str:
    if isinstance(value, int):
        return str(value)
    letters = [letter if letter.isprintable() else " " for letter in value[:MAX_REASON_LENGTH]]
    return '"' + "".join(letters).replace("\\", "\\\\").replace('"', '\\"') + '"'


def read_line(connection: _socket.socket) -> bytes:
    """Returns the next line, or nothing if the other side has ended."""
    line = b""
    while (byte := connection.recv(1)) != b"\n":
        if not byte:
            return b""
        line += byte
    return line


def send_with_streams(connection: _socket.socket, message: Any) -> None:
    """Sends the only message of a connection, with standard output and standard error."""
    numbers = b"".join(number.to_bytes(DESCRIPTOR_BYTES, sys.byteorder) for number in (1, 2))
    connection.sendmsg([b"\0"], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, numbers)])
    connection.sendall(marshal.dumps(message))
    connection.shutdown(_socket.SHUT_WR)


def receive_with_streams(connection: _socket.socket) -> tuple[Any, list[int]]:
    _, attachments, _, _ = connection.recvmsg(1, _socket.CMSG_SPACE(2 * DESCRIPTOR_BYTES))
    numbers = attachments[0][2]
    halves = [numbers[:DESCRIPTOR_BYTES], numbers[DESCRIPTOR_BYTES:]]
    streams = [move_away(int.from_bytes(half, sys.byteorder)) for half in halves]
    return marshal.loads(read_to_end(connection)), streams


def read_to_end(connection: _socket.socket) -> bytes:
    received = b""
    while chunk := connection.recv(1 << 16):
        received += chunk
    return received
