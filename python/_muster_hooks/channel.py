"""A connection to the replica's shim, over which lines of JSON are only sent.

Python 3.6 understands this file, so that it can report that it is too old for the others.
"""

import _socket
import json
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

OPENING: "dict[str, Any]" = {"observe": {}}
TIMEOUT_SECONDS = 2.0
MAX_FAILURE_CHARS = 200
# The first version with audit hooks.
OLDEST_PYTHON = (3, 8)


class Channel:
    def __init__(self, connection: _socket.socket) -> None:
        self._socket = connection

    def send(self, message: "dict[str, Any]") -> None:
        # A program may have restored the default action of SIGPIPE.
        self._socket.sendall(json.dumps(message).encode() + b"\n", _socket.MSG_NOSIGNAL)

    def close(self) -> None:
        self._socket.close()


def connect(opening: "dict[str, Any]") -> Channel:
    """Raises `OSError` if the shim cannot be reached."""
    channel = _open(opening)
    # The workers of a data loader would keep the socket open after this process has ended.
    os.register_at_fork(after_in_child=channel.close)
    return channel


def send_once(message: "dict[str, Any]") -> None:
    """Sends one message over a connection of its own."""
    channel = _open(OPENING)
    try:
        channel.send(message)
    finally:
        channel.close()


def _open(opening: "dict[str, Any]") -> Channel:
    folder, name = os.path.split(os.environ.get("MUSTER_SOCKET", ""))
    # A socket address is limited to about 100 bytes, so connect through /proc.
    descriptor = os.open(folder, os.O_PATH)
    connection = _socket.socket(_socket.AF_UNIX)
    channel = Channel(connection)
    try:
        connection.settimeout(TIMEOUT_SECONDS)
        connection.connect(f"/proc/self/fd/{descriptor}/{name}")
        channel.send(opening)
    except OSError:
        channel.close()
        raise
    finally:
        os.close(descriptor)
    return channel


def send_failure(part: str, error: Exception) -> None:
    text = f"the observation of {part} has turned itself off after {_describe(error)}"
    send_once({"failure": text[:MAX_FAILURE_CHARS]})


def send_start_failures(failures: "list[tuple[str, Exception]]") -> None:
    """Sends one text for all parts, because a replica reports only its first failure."""
    python = ".".join(str(number) for number in sys.version_info[:2])
    if sys.version_info[:2] < OLDEST_PYTHON:
        parts = " and ".join(part for part, _ in failures)
        oldest = ".".join(str(number) for number in OLDEST_PYTHON)
        text = f"Python {python} cannot observe {parts}; that needs Python {oldest} or later"
    else:
        parts = ", or ".join(f"{part} ({_describe(error)})" for part, error in failures)
        text = f"Python {python} cannot observe {parts}"
    send_once({"failure": text[:MAX_FAILURE_CHARS]})


def _describe(error: Exception) -> str:
    # The error's message is left out, because it may hold the program's values.
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    code = trace.tb_frame.f_code if trace else None
    place = f" in {os.path.basename(code.co_filename)}:{trace.tb_lineno}" if code and trace else ""
    return f"{type(error).__name__}{place}"
