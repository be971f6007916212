"""Compiles sources for a parent process, which writes the bytecode files.

Each message is its length in four bytes, followed by its content. The first message names this
Python's bytecode files. After that, each path on standard input is answered with the content of its
bytecode file, or with an empty message if there is nothing to write.
"""

import importlib.util
import marshal
import os
import struct
import sys
from contextlib import suppress

LOWEST_PRIORITY = 19


def send(message: bytes) -> None:
    sys.stdout.buffer.write(struct.pack("<I", len(message)) + message)
    sys.stdout.buffer.flush()


def bytecode(path: str) -> bytes:
    """Returns a file in the format of PEP 552, or nothing if the existing one is current."""
    status = os.stat(path)
    stamp = struct.pack("<III", 0, int(status.st_mtime) % 2**32, status.st_size % 2**32)
    header = importlib.util.MAGIC_NUMBER + stamp
    with suppress(OSError), open(importlib.util.cache_from_source(path), "rb") as cached:
        if cached.read(len(header)) == header:
            return b""

    with open(path, "rb") as source:
        return header + marshal.dumps(compile(source.read(), path, "exec", dont_inherit=True))


def lower_priority() -> None:
    """With autogroups, Linux divides the CPU among sessions, and `nice` only applies within one."""
    os.nice(LOWEST_PRIORITY)
    if os.getsid(0) != os.getpid():
        os.setsid()
    # The kernel may have no autogroups.
    with suppress(OSError), open("/proc/self/autogroup", "w") as autogroup:
        autogroup.write(str(LOWEST_PRIORITY))


def main() -> None:
    lower_priority()
    send(sys.implementation.cache_tag.encode())

    while length := sys.stdin.buffer.read(4):
        path = os.fsdecode(sys.stdin.buffer.read(int.from_bytes(length, "little")))
        try:
            answer = bytecode(path)
        except Exception:
            # Packages contain templates, and sources for other versions of Python.
            answer = b""
        send(answer)


if __name__ == "__main__":
    main()
