"""model_server.py MUSTER...: serves iris with Muster, MLServer and the kserve SDK.

MUSTER is the command of a running cluster. The working directory receives the environments.
"""

import json
import os
import selectors
import socket
import statistics
import subprocess
import sys
import time
from urllib.parse import urlsplit

ROUNDS, SECONDS, CONNECTIONS = 5, 3, 8
TENSOR = {"name": "x", "shape": [1, 4], "datatype": "FP64", "data": [6.8, 2.8, 4.8, 1.4]}
BODY = json.dumps({"inputs": [TENSOR]})
TRAIN = """
import joblib, sklearn.datasets, sklearn.svm
joblib.dump(sklearn.svm.SVC().fit(*sklearn.datasets.load_iris(return_X_y=True)), "model.joblib")
"""
KSERVE = """
import sys, joblib, kserve, uvicorn
from kserve.utils.utils import get_predict_input, get_predict_response

configure = uvicorn.Config.__init__
uvicorn.Config.__init__ = lambda *a, **k: configure(*a, **k | {"host": "127.0.0.1", "access_log": False})

class Iris(kserve.Model):
    def predict(self, payload, headers=None):
        return get_predict_response(payload, model.predict(get_predict_input(payload)), self.name)

model, iris = joblib.load("model.joblib"), Iris("iris")
iris.ready = True
kserve.ModelServer(int(sys.argv.pop()), enable_grpc=False, enable_latency_logging=False).start([iris])
"""


def muster(*arguments, **options):
    command = [*sys.argv[1:], *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True, **options).stdout


def install(name, *packages):
    if not os.path.exists(name):
        subprocess.run([sys.executable, "-m", "venv", name], check=True)
        subprocess.run([f"{name}/bin/pip", "install", "-q", "scikit-learn", *packages], check=True)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return str(listener.getsockname()[1])


def load(url, seconds, connections=CONNECTIONS):
    """Keeps one request open on each connection, and returns the answers per second."""
    parts = urlsplit(url)
    request = (
        f"POST {parts.path}/v2/models/iris/infer HTTP/1.1\r\nHost: {parts.netloc}\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(BODY)}\r\n\r\n{BODY}"
    ).encode()
    selector, started, count = selectors.DefaultSelector(), time.perf_counter(), 0
    for _ in range(connections):
        connection = socket.create_connection((parts.hostname, parts.port))
        connection.sendall(request)
        selector.register(connection, selectors.EVENT_READ, bytearray())
    while selector.get_map():
        for key, _ in selector.select():
            received = key.fileobj.recv(1 << 16)
            key.data.extend(received)
            if not received or not key.data.startswith(b"HTTP/1.1 200"):
                raise ConnectionError(bytes(key.data))
            if key.data.endswith(b"]}") or key.data.endswith(b"null}"):
                key.data.clear()
                count += 1
                if time.perf_counter() - started < seconds:
                    key.fileobj.sendall(request)
                else:
                    selector.unregister(key.fileobj).fileobj.close()
    return count / (time.perf_counter() - started)


def show(what, values, digits=0):
    numbers = [f"{x:.{digits}f}" for x in (statistics.median(values), min(values), max(values))]
    print(f"{what}: {numbers[0]} ({numbers[1]} to {numbers[2]}, {len(values)} rounds)", flush=True)


def compare(urls):
    deadline = time.monotonic() + 120
    for url in urls.values():
        while True:
            try:
                load(url, 1)
                break
            except ConnectionError:
                assert time.monotonic() < deadline, f"{url} does not answer"
                time.sleep(0.5)
    rounds = [{name: load(url, SECONDS) for name, url in urls.items()} for _ in range(ROUNDS)]
    for name in urls:
        show(f"{name}, requests/s", [rates[name] for rates in rounds])


def from_zero(url):
    scaling = {"autoscaling.knative.dev/window": "6s"}
    service = json.loads(muster("get", "isvc", "iris", "-o", "json"))
    service["metadata"] = {"name": "iris", "annotations": scaling}
    service["spec"]["predictor"]["minReplicas"] = 0
    muster("apply", "-f", "-", input=json.dumps(service))
    times = []
    for _ in range(ROUNDS):
        while "iris" in muster("get", "pods", "-o", "name"):
            time.sleep(1)
        times.append(1 / load(url, 0, connections=1))
    show("from zero replicas to the first answer, s", times, 2)


install("kserve-env", "kserve==0.21.0")
install("mlserver-env", "mlserver==1.7.1", "mlserver-sklearn==1.7.1")
subprocess.run(["kserve-env/bin/python", "-c", TRAIN], check=True)
ours = json.loads(muster("serve", "model.joblib", "--name", "iris", "-o", "json"))["url"]
ports = {"kserve SDK": free_port(), "MLServer": free_port()}
mlserver = {
    "MODEL_NAME": "iris",
    "MODEL_URI": os.path.abspath("model.joblib"),
    "MODEL_IMPLEMENTATION": "mlserver_sklearn.SKLearnModel",
    "HOST": "127.0.0.1",
    "HTTP_PORT": ports["MLServer"],
    "GRPC_PORT": free_port(),
    "METRICS_PORT": free_port(),
    "PARALLEL_WORKERS": "0",
    "DEBUG": "false",
}
variables = os.environ | {f"MLSERVER_{name}": value for name, value in mlserver.items()}
os.makedirs("empty", exist_ok=True)
peers = [
    subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    for command in (
        ["kserve-env/bin/python", "-c", KSERVE, ports["kserve SDK"]],
        ["mlserver-env/bin/mlserver", "start", "empty"],
    )
]
try:
    direct = {name: f"http://127.0.0.1:{port}" for name, port in ports.items()}
    compare({"Muster, through its gateway": ours, **direct})
finally:
    for peer in peers:
        peer.kill()
from_zero(ours)
