"""Pings the rendezvous store at HOST PORT, or else the job's own, and prints the result."""

import os
import socket
import sys
import time


def is_served(host: str, port: int) -> bool:
    try:
        with socket.create_connection((host, port)) as store:
            store.sendall(b"\x00\xce\xf7\x85\x3c\x0dping")
            return store.recv(4) == b"ping"
    except ConnectionResetError:
        return False


if sys.argv[1:]:
    print("served" if is_served(sys.argv[1], int(sys.argv[2])) else "refused")
else:
    address = os.environ["MASTER_ADDR"]
    port = int(os.environ["MASTER_PORT"])
    assert is_served(address, port)
    print(f"store at {address} {port}", flush=True)
    time.sleep(3600)
