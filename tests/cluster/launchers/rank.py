"""A rank that runs until it is disturbed, and succeeds after a restart.

It fails once the file `fail-RANK` exists. On SIGTERM or SIGUSR1 it saves and exits, which takes
longer in rank 0.
"""

import ctypes
import os
import signal
import sys
import threading
import time

rank = int(os.environ.get("OMPI_COMM_WORLD_RANK", os.environ["RANK"]))


def note(text):
    with open(f"saved-{rank}", "a") as file:
        print(text, file=file)


def save(number, _):
    note("begun")
    time.sleep(0.1 if rank else float(os.environ.get("SAVE_SECONDS", "1")))
    # This fails if the reader of the output has died.
    print("saved", flush=True)
    note("complete")
    if rank and "EXITS_SLOWLY" in os.environ:
        # The main thread ends first, as when another one has much memory to release.
        threading.Timer(0.25, os._exit, [128 + number]).start()
        ctypes.CDLL(None).pthread_exit(None)
    sys.exit(128 + number)


if os.environ["MUSTER_GENERATION"] == "1":
    signal.signal(signal.SIGTERM, save)
    signal.signal(signal.SIGUSR1, save)
    os.write(1, f"rank {rank} has pid {os.getpid()}\n".encode())
    while not os.path.exists(f"fail-{rank}"):
        time.sleep(0.02)
    raise ValueError("a mistake")
