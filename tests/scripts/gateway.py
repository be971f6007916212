"""Uses services through the gateway. `MUSTER` is the binary, whose environment names the cluster.

gateway.py single URL
gateway.py failures URL=PID URL=PID URL=PID AGENT_PID    (the leader first)
"""

import http.client
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

T = TypeVar("T")
SERVER = str(Path(__file__).with_name("echo_server.py"))
SHORT_WINDOW = {"autoscaling.knative.dev/window": "2s"}


@dataclass
class Reply:
    status: int
    headers: dict[str, str]
    json: Any


def muster(*arguments: str, stdin: str = "") -> str:
    command = [os.environ["MUSTER"], *arguments]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True)
    assert done.returncode == 0, done
    return done.stdout


def until(what: str, poll: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + 60
    while not (result := poll()):
        assert time.monotonic() < deadline, f"timed out until {what}"
        time.sleep(0.1)
    return result


def request(url: str, body: Any = None, **headers: str) -> Reply:
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=60)
    data = body if body is None or isinstance(body, bytes) else json.dumps(body)
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    target = url.removeprefix(f"http://{parts.netloc}")
    connection.request("GET" if body is None else "POST", target, data, named)
    response = connection.getresponse()
    reply = Reply(response.status, dict(response.headers), json.loads(response.read() or "null"))
    connection.close()
    return reply


def predict(gateway: str, name: str, instances: Any = (1,), sleep: float = 0) -> Reply:
    url = f"{gateway}/serving/default/{name}/v1/models/{name}:predict?sleep={sleep}"
    return request(url, {"instances": instances})


def at_once(count: int, call: Callable[[int], T]) -> list[T]:
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(call, range(count)))


def component(version: str = "1", **fields: Any) -> dict[str, Any]:
    resources = {"requests": {"cpu": "10m", "memory": "16Mi"}, "limits": {"memory": "256Mi"}}
    container = {
        "name": "kserve-container",
        "image": "busybox",
        "command": [sys.executable, SERVER],
        "env": [{"name": "VERSION", "value": version}],
        "resources": resources,
    }
    return {"containers": [container], **fields}


def service(name: str, annotations: Any = None, **components: Any) -> dict[str, Any]:
    return {
        "apiVersion": "serving.kserve.io/v1beta1",
        "kind": "InferenceService",
        "metadata": {"name": name, "annotations": annotations or {}},
        "spec": components,
    }


def apply(*manifests: dict[str, Any]) -> None:
    muster("apply", "-f", "-", stdin="\n---\n".join(map(json.dumps, manifests)))
    for manifest in manifests:
        target = f"{manifest['kind']}/{manifest['metadata']['name']}"
        muster("wait", target, "--for", "condition=Ready", "--timeout", "60s")


def events(name: str) -> str:
    return muster("describe", f"isvc/{name}")


def addresses_and_tokens(gateway: str) -> None:
    url = json.loads(muster("get", "isvc/echo", "-o", "json"))["status"]["url"]
    assert request(f"{url}/a/b?c=d").json["path"] == "/a/b?c=d"
    body = {"instances": [2]}
    for path, headers in [
        ("/v1/models/other:predict", {"Host": "echo-default.example.org"}),
        ("/v1/models/other:predict", {"muster_service": "default/echo"}),
        ("/v1/models/echo:predict", {}),
    ]:
        assert request(gateway + path, body, **headers).json["predictions"] == [4], headers
    assert predict(gateway, "missing").status == 404

    def bearer(user: str, grant: str) -> str:
        created = muster("token", "create", "--user", user, "--grant", grant, "-o", "json")
        return f"Bearer {json.loads(created)['token']}"

    viewer = bearer("ada", "viewer:default")
    seen = request(url, Authorization=viewer)
    assert seen.status == 200 and "authorization" not in seen.json["headers"], seen
    assert request(f"{url}/v2/repository/models/a/unload", {}, Authorization=viewer).status == 403
    assert request(url, Authorization=bearer("bob", "editor:other")).status == 403
    assert request(url, Authorization="Bearer wrong").status == 401
    assert request(url, body, Origin="http://page.example.org").status == 401
    assert request(url, bytes(65 << 20)).status == 413


def streams(gateway: str) -> None:
    address = urlsplit(gateway)
    connection = http.client.HTTPConnection(address.netloc, timeout=30)
    connection.request("GET", "/serving/default/echo/stream")
    assert connection.getresponse().readline() == b"tick\n"
    connection.close()
    with socket.create_connection((address.hostname, address.port or 80), timeout=30) as stream:
        stream.sendall(
            b"GET /serving/default/echo/ HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\n"
            b"Upgrade: websocket\r\nSec-WebSocket-Key: a2V5\r\n\r\n"
        )
        assert stream.recv(1024).startswith(b"HTTP/1.1 101")
        stream.sendall(b"ping")
        assert stream.recv(1024) == b"ping"


def cut_response(gateway: str) -> None:
    url = f"{gateway}/serving/default/echo/v1/models/echo:predict?cut"
    assert request(url, {"instances": [1]}).json["predictions"] == [2]


def limits(gateway: str) -> None:
    replies = at_once(6, lambda _: predict(gateway, "limited", sleep=0.1))
    assert [reply.json["active"] for reply in replies] == [1] * 6, replies
    replies = at_once(16, lambda _: predict(gateway, "limited", sleep=0.3))
    refused = [reply for reply in replies if reply.status != 200]
    assert refused, replies
    assert all(reply.status == 503 and reply.headers["retry-after"] for reply in refused), refused
    assert predict(gateway, "limited", sleep=10).status == 504


def scaling(gateway: str) -> None:
    until("it is at zero", lambda: "from 1 to 0" in events("elastic"))
    assert request(f"{gateway}/serving/default/elastic/v2/health/ready").status == 200
    assert "from 0 to 1" not in events("elastic")
    assert predict(gateway, "elastic").json["through"] == "transformer"

    def is_spread() -> bool:
        replies = at_once(8, lambda _: predict(gateway, "elastic", sleep=0.5))
        return len({reply.json["pid"] for reply in replies}) == 2

    until("two replicas answer", is_spread)
    assert "requests in flight" in events("elastic")


def batches_and_logs(gateway: str) -> None:
    replies = at_once(4, lambda number: predict(gateway, "batched", [number]))
    assert [reply.json["predictions"] for reply in replies] == [[0], [2], [4], [6]], replies
    assert len({reply.json["batchId"] for reply in replies}) == 1, replies
    replies = at_once(4, lambda number: predict(gateway, "batched", [number or "bad"]))
    assert [reply.status for reply in replies] == [400, 200, 200, 200], replies

    def logged() -> Any:
        seen = request(f"{gateway}/serving/default/echo/").json["events"]
        return len(seen) == 15 and seen

    seen = until("8 requests and 7 responses are logged", logged)
    assert sorted(Counter(event["ce-id"] for event in seen).values()) == [1] + [2] * 7
    assert {event["ce-inferenceservicename"] for event in seen} == {"batched"}


def graphs(gateway: str) -> None:
    echo = {"serviceName": "echo"}
    chained = {"data": "$response", "mapPredictionsToInstances": True}
    nodes = {
        "root": {
            "routerType": "Switch",
            "steps": [{"nodeName": "chain", "condition": "instances"}],
        },
        "chain": {"routerType": "Sequence", "steps": [echo, {"nodeName": "both", **chained}]},
        "both": {
            "routerType": "Ensemble",
            "steps": [{"name": "a", **echo}, {"serviceUrl": "http://echo.default/any"}],
        },
    }
    kind = {"apiVersion": "serving.kserve.io/v1alpha1", "kind": "InferenceGraph"}
    apply({**kind, "metadata": {"name": "graph"}, "spec": {"nodes": nodes}})
    url = f"{gateway}/serving/default/graph"
    reply = request(url, {"instances": [1]}).json
    assert reply["a"]["predictions"] == reply["1"]["predictions"] == [4], reply
    assert (request(url, {"other": 1}).status, request(url, b"{").status) == (404, 400)


def single(gateway: str) -> None:
    batcher = {"maxBatchSize": 4, "maxLatency": 30_000}
    logger = {"mode": "all", "url": "http://echo.default/"}
    apply(
        service("echo", predictor=component()),
        service(
            "limited",
            {"muster.dev/max-queue": "5"},
            predictor=component(containerConcurrency=1, maxReplicas=1, timeout=3),
        ),
        service("batched", predictor=component(batcher=batcher, logger=logger)),
        service(
            "elastic",
            SHORT_WINDOW,
            predictor=component(minReplicas=0, maxReplicas=2, scaleTarget=2),
            transformer=component("transformer"),
        ),
    )
    checks = [addresses_and_tokens, streams, limits, scaling, batches_and_logs, graphs]
    at_once(len(checks), lambda index: checks[index](gateway))
    cut_response(gateway)


def failures(members: list[str], agent: int) -> None:
    gateways = [member.partition("=")[0] for member in members]

    def version(name: str) -> dict[str, Any]:
        predictor = component(name, minReplicas=2, maxReplicas=2, containerConcurrency=1)
        return service("echo", predictor=predictor)

    apply(version("1"))
    replies = at_once(9, lambda number: predict(gateways[number % 3], "echo", sleep=0.2))
    assert [reply.json["active"] for reply in replies] == [1] * 9, replies

    seen: list[Reply] = []
    stop = threading.Event()

    def load(gateway: str) -> None:
        while not stop.wait(0.01):
            seen.append(predict(gateway, "echo"))

    def proceeds(what: str, wanted: str = "1") -> None:
        start = len(seen)
        until(what, lambda: sum(reply.json.get("version") == wanted for reply in seen[start:]) > 30)

    with ThreadPoolExecutor() as pool:
        loads = [pool.submit(load, gateway) for gateway in gateways[1:] * 2]
        try:
            proceeds("the load runs")
            os.kill(seen[-1].json["pid"], signal.SIGKILL)
            proceeds("it outlives a replica")
            os.kill(int(members[0].partition("=")[2]), signal.SIGKILL)
            proceeds("it outlives the leader")
            apply(version("2"))
            proceeds("the new version answers", "2")
            # The test starts the agent again.
            os.kill(agent, signal.SIGKILL)
            proceeds("it outlives the agent", "2")
        finally:
            stop.set()
        for finished in loads:
            finished.result()
    failed = [reply for reply in seen if reply.status != 200]
    assert not failed, failed


if __name__ == "__main__":
    if sys.argv[1] == "single":
        single(sys.argv[2])
    else:
        failures(sys.argv[2:-1], int(sys.argv[-1]))
