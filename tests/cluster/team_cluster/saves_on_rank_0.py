"""Two ranks train in step. Rank 0 saves every five steps, and keeps its newest checkpoint only.

At each step in DISTURB, once, rank 1 is killed (HOW=kill), or both ranks wait (HOW=hold).
With PER_RANK, each rank also saves a file of its own, and appends to a log of the same name.
"""

import os
import signal
import socket
import time
from pathlib import Path

PORT = 21050
rank = int(os.environ["RANK"])
generation = int(os.environ["MUSTER_GENERATION"])
disturbed = [int(step) for step in os.environ.get("DISTURB", "").split(":") if step]
is_per_rank = "PER_RANK" in os.environ


def connect() -> socket.socket:
    if rank == 0:
        return socket.create_server(("", PORT)).accept()[0]
    while True:
        try:
            return socket.create_connection((os.environ["MASTER_ADDR"], PORT))
        except ConnectionRefusedError:
            time.sleep(0.02)


def add_up(value: int) -> int:
    peer.sendall(f"{value}\n".encode())
    return value + int(received.readline())


out = Path(os.environ.get("OUT", "out"))
saved = sorted(out.glob("ckpt-*"))
assert len(saved) <= 1, saved
done, weight = map(int, saved[0].read_text().split()) if saved else (0, 1)
if saved and is_per_rank:
    assert [(out / f"rank-{each}").read_text() for each in range(2)] == [str(done)] * 2
print(f"rank {rank} starts after step {done}", flush=True)

peer = connect()
received = peer.makefile()
for step in range(done + 1, 21):
    weight = add_up(weight * (step + rank)) % 1_000_003
    if step % 5 == 0 and (rank == 0 or is_per_rank):
        out.mkdir(exist_ok=True)
        if is_per_rank:
            (out / f"rank-{rank}").write_text(str(step))
            with open("log", "a") as log:
                log.write(f"rank {rank} saved {step}\n")
        if rank == 0:
            (out / f"ckpt-{step:02}").write_text(f"{step} {weight}")
            (out / f"ckpt-{step - 5:02}").unlink(missing_ok=True)
    if disturbed[generation - 1 : generation] == [step]:
        if os.environ["HOW"] == "kill" and rank == 1:
            os.kill(os.getpid(), signal.SIGKILL)
        print(f"rank {rank} waits on {socket.gethostname()}", flush=True)
        signal.pause()

Path(f"result-{rank}").write_text(f"{weight} from step {done}")
add_up(0)
