"""Moves the replicas of a service between the nodes `first` and `second`.

services.py GATEWAY_URL PID_OF_SECOND_AGENT
"""

import json
import os
import signal
import socket
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from gateway import Reply, apply, component, muster, predict, service, until

CLIENTS = 4
LISTENING = "0A"
FAILING = {"exiting": "exit 0", "hanging": "exec sleep 100"}


def ready_nodes() -> list[str]:
    label = "serving.kserve.io/inferenceservice=echo"
    pods = json.loads(muster("get", "pods", "-l", label, "-o", "json"))["items"]
    return sorted(
        pod["spec"]["nodeName"]
        for pod in pods
        if any(status["ready"] for status in pod["status"].get("containerStatuses", []))
    )


def roll_out(version: str) -> None:
    apply(service("echo", predictor=component(version, minReplicas=2, maxReplicas=2)))
    until("the replicas are spread", lambda: ready_nodes() == ["first", "second"])


@contextmanager
def load(gateway: str) -> Iterator[list[Reply]]:
    """Keeps requests in flight on every replica."""
    replies: list[Reply] = []
    stop = threading.Event()

    def call() -> None:
        while not stop.is_set():
            replies.append(predict(gateway, "echo", sleep=0.3))

    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [pool.submit(call) for _ in range(CLIENTS)]
        try:
            until("both replicas answer", lambda: len({it.json["pid"] for it in replies}) > 1)
            yield replies
        finally:
            stop.set()
        for client in clients:
            client.result()


def assert_port_is_private(pid: int) -> None:
    files = {str(path.resolve()).rpartition("/")[2] for path in Path(f"/proc/{pid}/fd").iterdir()}
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
    (address,) = (row[1] for row in rows if row[3] == LISTENING and f"socket:[{row[9]}]" in files)
    host, port = address.split(":")
    assert host == "0100007F" and int(port, 16) != 8080, address
    with socket.socket() as stranger:
        stranger.settimeout(0.2)
        assert stranger.connect_ex(("127.0.0.1", int(port, 16))) != 0


def main(gateway: str, agent: int) -> None:
    for name, script in FAILING.items():
        failing = component()
        probe = {"tcpSocket": {"port": 8080}, "periodSeconds": 1, "failureThreshold": 2}
        command = ["sh", "-c", f"echo no weights here; {script}"]
        failing["containers"][0].update(command=command, startupProbe=probe)
        muster("apply", "-f", "-", stdin=json.dumps(service(name, predictor=failing)))
    roll_out("1")
    assert_port_is_private(predict(gateway, "echo").json["pid"])

    with load(gateway) as replies:
        muster("nodes", "drain", "second", "--timeout", "20")
        until("the replica has moved", lambda: ready_nodes() == ["first", "first"])
    assert all(reply.status == 200 for reply in replies), replies

    muster("nodes", "uncordon", "second")
    roll_out("2")
    with load(gateway) as replies:
        os.kill(agent, signal.SIGSTOP)
        try:
            until("the replica is replaced", lambda: ready_nodes().count("first") == 2)
        finally:
            os.kill(agent, signal.SIGCONT)
        until("one replica too many has stopped", lambda: len(ready_nodes()) == 2)
    # Only requests that were on their way to the silent node may fail.
    assert sum(reply.status != 200 for reply in replies) <= CLIENTS, replies

    for name in FAILING:
        status = muster("get", "isvc", name, "-o", "json")
        assert "no weights here" in status and "ModelLoadFailed" in status, status


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
