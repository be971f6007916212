"""launch.py COUNT COMMAND...: a launcher that is as impatient as possible.

It kills all ranks when one has failed or when it gets SIGTERM, and exits with an error of its own.
"""

import os
import signal
import subprocess
import sys
import time

count = int(sys.argv[1])


def start(rank):
    position = {"RANK": str(rank), "LOCAL_RANK": str(rank), "WORLD_SIZE": str(count)}
    return subprocess.Popen(sys.argv[2:], env=os.environ | position, start_new_session=True)


def give_up(*_):
    for rank in ranks:
        rank.kill()
    for rank in ranks:
        rank.wait()
    if "KILLS_ITSELF" in os.environ:
        os.kill(os.getpid(), signal.SIGKILL)
    raise RuntimeError("Connection reset by peer")


ranks = []
signal.signal(signal.SIGTERM, give_up)
ranks.extend(start(rank) for rank in range(count))
while True:
    time.sleep(0.3)
    codes = [rank.poll() for rank in ranks]
    if any(codes):
        give_up()
    if None not in codes:
        break
