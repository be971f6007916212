"""One replica group: lighthouse.py INDEX GROUPS ROUNDS [PORT], with the port of torchft's own.

Group 0 prints how long its calls take. Then the last group is killed, and it times one more.
"""

import importlib
import importlib.util
import os
import signal
import sys
import time
from datetime import timedelta

# Only the native module: the package would import torch in every process.
package = importlib.util.find_spec("torchft")
assert package is not None
sys.modules["torchft"] = importlib.util.module_from_spec(package)
native = importlib.import_module("torchft._torchft")

index, groups, rounds, *port = map(int, sys.argv[1:])
url = f"http://127.0.0.1:{port[0]}" if port else os.environ["TORCHFT_LIGHTHOUSE"]
if port and index == 0 and os.fork() == 0:
    os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
    server = native.LighthouseServer(f"127.0.0.1:{port[0]}", 1, join_timeout_ms=60_000)
    signal.pause()

name, timeout = f"group-{index}", timedelta(seconds=120)
# It sends the heartbeats.
manager = native.ManagerServer(
    name, url, "localhost", "127.0.0.1:0", "", 1, timedelta(milliseconds=100), timeout, 0
)
client = native.LighthouseClient(url, timeout)


def quorum() -> tuple[int, float]:
    start = time.perf_counter()
    found = client.quorum(name, timeout, manager.address(), "localhost:29500", 1, 1)
    took = time.perf_counter() - start
    return len(found.participants), took


while quorum()[0] < groups:
    time.sleep(0.1)
lines = [f"quorum {quorum()[1]}" for _ in range(rounds)]
if groups > 1:
    if index == groups - 1:
        os.kill(os.getpid(), signal.SIGKILL)
    size, took = quorum()
    assert size == groups - 1
    lines.append(f"death {took}")
if index == 0:
    print(*lines, "done", sep="\n", flush=True)
signal.pause()
