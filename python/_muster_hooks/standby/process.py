"""Describes how a process was started, so that two starts can be compared."""

from __future__ import annotations

import os
import sys

STATUS_FIELDS = {
    b"Umask": "the umask",
    b"Uid": "the user",
    b"Groups": "the list of groups",
    b"SigBlk": "the set of blocked signals",
    b"SigIgn": "the set of ignored signals",
    b"NoNewPrivs": "the right to gain privileges",
    b"Cpus_allowed": "the set of processors",
    b"Mems_allowed": "the set of memory nodes",
}
# The C library keeps signals 32 and 33 for itself, and programs cannot observe them.
LIBC_SIGNALS = 0b11 << 31
NAMESPACES = ["user", "mnt", "net", "ipc", "uts", "pid"]


def read(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


def identity() -> list[str]:
    """Returns what distinguishes the Python processes of a replica from each other."""
    ranks = [os.environ.get(name, "") for name in ("RANK", "LOCAL_RANK", "MUSTER_LOCAL_RANK")]
    return [os.fsdecode(read("/proc/self/cmdline")), *ranks]


def attributes() -> dict[str, object]:
    """Returns what this process has inherited, except for its variables, by a name for messages."""
    directory = os.stat(".")
    found: dict[str, object] = {
        "the interpreter": (sys.executable, stamp("/proc/self/exe"), sys.path[:]),
        "the working directory": (os.getcwd(), directory.st_dev, directory.st_ino),
        "standard input": os.readlink("/proc/self/fd/0"),
        "the use of a terminal": (os.isatty(1), os.isatty(2)),
        "the set of open files": sorted(os.listdir("/proc/self/fd")),
        "a resource limit": read("/proc/self/limits"),
        "the control group": read("/proc/self/cgroup"),
        "a namespace": [stamp_of_link(f"/proc/self/ns/{kind}") for kind in NAMESPACES],
        "the priority": os.getpriority(os.PRIO_PROCESS, 0),
    }

    for line in read("/proc/self/status").splitlines():
        field, _, value = line.partition(b":")
        if field in STATUS_FIELDS:
            is_mask = field.startswith(b"Sig")
            found[STATUS_FIELDS[field]] = int(value, 16) & ~LIBC_SIGNALS if is_mask else value
    return found


def open_descriptors() -> dict[int, str]:
    found = {}
    for number in os.listdir("/proc/self/fd"):
        # The descriptor of the listing is closed by now.
        try:
            found[int(number)] = os.readlink(f"/proc/self/fd/{number}")
        except OSError:
            continue
    return found


def stamp(path: str) -> tuple[int, int, int] | None:
    """Returns a value that changes with a file's content, or None if there is no such file."""
    try:
        status = os.stat(path)
    except (OSError, ValueError):
        return None
    return status.st_mtime_ns, status.st_size, status.st_ino


def stamp_of_link(path: str) -> str | None:
    return os.readlink(path) if os.path.lexists(path) else None


def set_title(title: bytes) -> bytes:
    """Changes what `ps` shows for this process, if the kernel allows it. Returns the old text."""
    earlier = read("/proc/self/cmdline")
    try:
        # The 48th field of the status is the address of the arguments.
        address = int(read("/proc/self/stat").rpartition(b")")[2].split()[45])
        with open("/proc/self/mem", "r+b", buffering=0) as memory:
            memory.seek(address)
            memory.write(title.ljust(len(earlier), b"\0")[: len(earlier) - 1])
    except OSError:
        pass
    return earlier
