"""Rank 1 is killed while rank 0, which has a handler for SIGTERM, waits as the argument says."""

import ctypes
import json
import mmap
import os
import signal
import socket
import sys
import threading
import time
from pathlib import Path

# Longer than the shim needs to recognize a stuck rank.
SAVE_SECONDS = 8
PR_SET_NAME = 15


def save(*_: object) -> None:
    time.sleep(SAVE_SECONDS)
    Path("saved").touch()
    os._exit(0)


def report_collective() -> None:
    """Stands in for the observer of a rank that waits for NCCL, which needs GPUs."""
    libc.prctl(PR_SET_NAME, b"muster-observer")
    collective = {"sequence": 1, "operation": "all_reduce", "is_on_device": True}
    signals = {"still_for": 60_000, "groups": [{"name": "0", "unfinished": collective}]}
    folder, name = os.path.split(os.environ["MUSTER_SOCKET"])
    with socket.socket(socket.AF_UNIX) as shim:
        shim.connect(f"/proc/self/fd/{os.open(folder, os.O_PATH)}/{name}")
        shim.sendall(b'{"observe":{}}\n')
        while True:
            shim.sendall(json.dumps({"signals": signals}).encode() + b"\n")
            time.sleep(1)


def finish_upload() -> None:
    """Releases the main thread from its wait in native code."""
    time.sleep(SAVE_SECONDS)
    libc.pthread_mutex_unlock(mutex)


if Path("killed").exists():
    sys.exit(0)
if os.environ["RANK"] == "1":
    while not Path("waiting").exists():
        time.sleep(0.01)
    # Rank 0 must have reached its wait: it sleeps, or has spun for half a second.
    peer = Path(f"/proc/{Path('waiting').read_text()}/stat")
    while True:
        fields = peer.read_text().rsplit(")")[-1].split()
        if int(fields[11]) > 50 if sys.argv[1] == "device" else fields[0] == "S":
            break
        time.sleep(0.01)
    Path("killed").touch()
    os.kill(os.getpid(), signal.SIGKILL)

mode = sys.argv[1]
signal.signal(signal.SIGTERM, (lambda *_: None) if mode in ("flag", "timeout") else save)
libc, mutex = ctypes.CDLL(None), ctypes.create_string_buffer(64)
libc.pthread_mutex_lock(mutex)
if mode == "upload":
    threading.Thread(target=finish_upload).start()
if mode == "collective":
    # Stands in for JAX, which has loaded NCCL and has threads that poll.
    with open("libnccl.so.2", "w+b") as library:
        library.truncate(1)
        mapping = mmap.mmap(library.fileno(), 1)
    threading.Thread(target=time.sleep, args=[600]).start()
Path("pid").write_text(str(os.getpid()))
Path("pid").rename("waiting")
if mode in ("native", "upload", "collective"):
    libc.pthread_mutex_lock(mutex)
if mode in ("device", "device-handler"):
    threading.Thread(target=report_collective).start()
if mode == "device":
    libc.pthread_spin_init(mutex, 0)
    libc.pthread_spin_lock(mutex)
    libc.pthread_spin_lock(mutex)
if mode == "timeout":
    lock = threading.Lock()
    lock.acquire()
    lock.acquire(timeout=SAVE_SECONDS)
else:
    timer = threading.Timer(SAVE_SECONDS, lambda: None)
    timer.start()
    timer.join()
Path("saved").touch()
