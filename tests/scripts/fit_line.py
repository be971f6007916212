"""Fits y = 3x + 1 with data-parallel gradient descent, once the file in the first argument exists.

Ranks find each other through a PyTorchJob's variables. Without torch, a gang starts in an instant.
"""

import os
import socket
import struct
import sys
import time

RANK, WORLD_SIZE = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
MASTER = (os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))
GRADIENT = struct.Struct("dd")


def connect() -> list[socket.socket]:
    """Returns the connections to all workers, or the one to the master."""
    if RANK == 0:
        server = socket.create_server(("", MASTER[1]))
        return [server.accept()[0] for _ in range(WORLD_SIZE - 1)]
    while True:
        try:
            connection = socket.create_connection(MASTER, timeout=1)
        except OSError:
            time.sleep(0.2)
        else:
            connection.settimeout(None)
            return [connection]


def all_reduce(peers: list[socket.socket], own: tuple[float, ...]) -> tuple[float, ...]:
    """Returns the sum of all ranks' gradients."""
    if RANK != 0:
        peers[0].sendall(GRADIENT.pack(*own))
        return GRADIENT.unpack(peers[0].recv(GRADIENT.size, socket.MSG_WAITALL))
    others = [GRADIENT.unpack(peer.recv(GRADIENT.size, socket.MSG_WAITALL)) for peer in peers]
    total = tuple(sum(parts) for parts in zip(own, *others))
    for peer in peers:
        peer.sendall(GRADIENT.pack(*total))
    return total


def main() -> None:
    peers = connect()
    while not os.path.exists(sys.argv[1]):
        time.sleep(0.2)
    # Each rank has one point, so none could find the line alone.
    x = 2 * RANK / (WORLD_SIZE - 1) - 1
    slope = offset = 0.0
    for _ in range(30):
        error = slope * x + offset - (3 * x + 1)
        gradient = all_reduce(peers, (error * x, error))
        slope -= 0.5 * gradient[0] / WORLD_SIZE
        offset -= 0.5 * gradient[1] / WORLD_SIZE
    print(f"rank {RANK} of {WORLD_SIZE}: y = {slope:.2f} x + {offset:.2f}")


main()
