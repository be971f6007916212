"""model_server.py MUSTER...: serves iris with Muster, MLServer and the kserve SDK.

MUSTER is the command of a running cluster. The peers are installed in ~/.cache/muster-benches.
"""

import json
import os
import re
import selectors
import socket
import statistics
import subprocess
import sys
import time
from urllib.parse import urlsplit

ROUNDS, SECONDS, CONNECTIONS = 5, 2, 8
TENSOR = {"name": "x", "shape": [1, 4], "datatype": "FP64", "data": [6.8, 2.8, 4.8, 1.4]}
BODY = json.dumps({"inputs": [TENSOR]})
HEAD = re.compile(rb".*?content-length: (\d+).*?\r\n\r\n", re.IGNORECASE | re.DOTALL)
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
    def predict(self, payload, headers=None, response_headers=None):
        return get_predict_response(payload, model.predict(get_predict_input(payload)), self.name)

model, iris = joblib.load("model.joblib"), Iris("iris")
iris.ready = True
kserve.ModelServer(int(sys.argv.pop()), enable_grpc=False, enable_latency_logging=False).start([iris])
"""


def muster(*arguments, **options):
    command = [*sys.argv[1:], *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True, **options).stdout


def install(name, *packages):
    """Returns the `bin` folder of an environment with these packages."""
    folder = os.path.expanduser(f"~/.cache/muster-benches/{name}")
    if not os.path.exists(f"{folder}/installed"):
        subprocess.run([sys.executable, "-m", "venv", folder], check=True)
        pip = [f"{folder}/bin/pip", "install", "-q", "scikit-learn==1.9.1", *packages]
        subprocess.run(pip, check=True)
        os.mkdir(f"{folder}/installed")
    return f"{folder}/bin"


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
        ready = selector.select(timeout=60)
        assert ready, f"{url} does not answer"
        for key, _ in ready:
            received = key.fileobj.recv(1 << 16)
            key.data.extend(received)
            if not received or not key.data.startswith(b"HTTP/1.1 200"):
                raise ConnectionError(bytes(key.data))
            head = HEAD.match(key.data)
            if head and len(key.data) >= head.end() + int(head[1]):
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


def starts(name, url):
    deadline = time.monotonic() + 60
    while True:
        try:
            return load(url, 0.5) > 0
        except ConnectionError as error:
            if time.monotonic() > deadline:
                print(f"skipped: {name} does not answer: {error}", file=sys.stderr)
                return False
            time.sleep(0.5)


def compare(urls):
    urls = {name: url for name, url in urls.items() if starts(name, url)}
    rounds = [{name: load(url, SECONDS) for name, url in urls.items()} for _ in range(ROUNDS)]
    for name in urls:
        show(f"{name}, requests/s", [rates[name] for rates in rounds])


def from_zero(url):
    scaling = {"autoscaling.knative.dev/window": "2s"}
    service = json.loads(muster("get", "isvc", "iris", "-o", "json"))
    service["metadata"] = {"name": "iris", "annotations": scaling}
    service["spec"]["predictor"]["minReplicas"] = 0
    muster("apply", "-f", "-", input=json.dumps(service))
    times = []
    for _ in range(ROUNDS):
        while "iris-predictor" in muster("get", "pods", "-o", "name"):
            time.sleep(1)
        times.append(1 / load(url, 0, connections=1))
    show("from zero replicas to the first answer, s", times, 2)


kserve_bin = install("kserve", "kserve==0.21.0")
mlserver_bin = install("mlserver", "mlserver==1.7.1", "mlserver-sklearn==1.7.1")
subprocess.run([f"{kserve_bin}/python", "-c", TRAIN], check=True)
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
        [f"{kserve_bin}/python", "-c", KSERVE, ports["kserve SDK"]],
        [f"{mlserver_bin}/mlserver", "start", "empty"],
    )
]
try:
    direct = {name: f"http://127.0.0.1:{port}" for name, port in ports.items()}
    compare({"Muster, through its gateway": ours, **direct})
finally:
    for peer in peers:
        peer.kill()
from_zero(ours)
