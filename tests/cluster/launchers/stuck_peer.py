"""Rank 1 is killed while rank 0, which has a handler for SIGTERM, waits as the argument says."""

import ctypes
import os
import signal
import sys
import threading
import time
from pathlib import Path

# Longer than the shim needs to recognize a stuck rank.
SAVE_SECONDS = 8


def save(*_: object) -> None:
    time.sleep(SAVE_SECONDS)
    Path("saved").touch()
    os._exit(0)


if Path("killed").exists():
    sys.exit(0)
if os.environ["RANK"] == "1":
    while not Path("waiting").exists():
        time.sleep(0.01)
    wait = Path(f"/proc/{Path('waiting').read_text()}/stat")
    while wait.read_text().rsplit(")")[-1].split()[0] != "S":
        time.sleep(0.01)
    Path("killed").touch()
    os.kill(os.getpid(), signal.SIGKILL)

mode = sys.argv[1]
signal.signal(signal.SIGTERM, (lambda *_: None) if mode == "flag" else save)
libc, mutex = ctypes.CDLL(None), ctypes.create_string_buffer(64)
libc.pthread_mutex_lock(mutex)
Path("pid").write_text(str(os.getpid()))
Path("pid").rename("waiting")
if mode == "native":
    libc.pthread_mutex_lock(mutex)
threading.Event().wait(SAVE_SECONDS)
Path("saved").touch()
