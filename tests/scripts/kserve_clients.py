"""kserve_clients.py KUBECONFIG SCENARIO [ARGUMENT...]: drives InferenceServices as their users do.

kubectl is next to this interpreter, and MUSTER names the binary under test.
"""

import collections
import hashlib
import io
import json
import os
import re
import subprocess
import sys
import sysconfig
import tarfile
import threading
import time
import urllib.request
from pathlib import Path

import yaml

CONFIG = Path(sys.argv[1])
FOLDER = CONFIG.parent
MODELS = FOLDER / "saved-models"
KUBECTL = [str(Path(sys.executable).with_name("kubectl")), "--kubeconfig", str(CONFIG)]
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
TOKEN = Path(os.environ["MUSTER_DATA_DIR"], "token").read_text().strip()
OPENER.addheaders = [("Authorization", f"Bearer {TOKEN}")]


def run(command, text=None, code=0):
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=900)
    assert done.returncode == code, (command, done.stdout, done.stderr)
    return done.stdout + done.stderr


def kubectl(*arguments, **options):
    return run([*KUBECTL, *arguments], **options)


def muster(*arguments, **options):
    return run([os.environ["MUSTER"], *arguments], **options)


def apply(manifest, code=0):
    text = manifest if isinstance(manifest, str) else json.dumps(manifest)
    return kubectl("apply", "-f", "-", text=text, code=code)


def get(name):
    return json.loads(kubectl("get", "isvc", name, "-o", "json"))


def wait_until_ready(name, kind="isvc"):
    try:
        kubectl("wait", "--for=condition=Ready", f"{kind}/{name}", "--timeout=600s")
    except AssertionError as error:
        raise AssertionError(muster("describe", f"{kind}/{name}")) from error
    return kubectl("get", kind, name, "-o", "jsonpath={.status.url}")


def until(description, holds):
    deadline = time.monotonic() + 120
    while not holds():
        assert time.monotonic() < deadline, description
        time.sleep(0.1)


def pods(name):
    selector = f"serving.kserve.io/inferenceservice={name}"
    listed = json.loads(kubectl("get", "pods", "-l", selector, "-o", "json"))["items"]
    return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in listed}


def post(url, body):
    headers = {"Content-Type": "application/json"}
    request = urllib.request.Request(url, json.dumps(body).encode(), headers)
    with OPENER.open(request, timeout=120) as response:
        return json.load(response)


def shares(url, body, count=300):
    """Returns the percentage of each first prediction."""
    answers = collections.Counter(str(post(url, body)["predictions"][0]) for _ in range(count))
    return {answer: 100 * times / count for answer, times in answers.items()}


class Load(threading.Thread):
    """Sends requests while its block runs, and requires that all of them succeed."""

    def __init__(self, url, body):
        super().__init__(daemon=True)
        self.request, self.ended, self.errors = (url, body), threading.Event(), []

    def run(self):
        while not self.ended.wait(0.02):
            try:
                post(*self.request)
            except OSError as error:
                self.errors.append(error)

    def __enter__(self):
        self.start()

    def __exit__(self, *failure):
        self.ended.set()
        self.join()
        assert not self.errors, self.errors


# A predictor that answers with the text of its model, or a transformer that doubles the answer.
SERVER = """
import argparse, json, os, urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
parser = argparse.ArgumentParser()
parser.add_argument("--predictor_host")
host = parser.parse_known_args()[0].predictor_host
model = host or open(os.environ["STORAGE_URI"] + "/model.txt").read()
print("loading", model, flush=True)
assert model != "broken", "this is no model"
class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body, answer = self.rfile.read(int(self.headers["Content-Length"])), model
        if host:
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            answer = json.load(opener.open(f"http://{host}{self.path}", body))["predictions"][0] * 2
        text = json.dumps({"predictions": [answer]}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)
    def log_message(self, *_): pass
ThreadingHTTPServer(("0.0.0.0", int(os.environ["PORT"])), Handler).serve_forever()
"""


def text_service(model, percent=None, **components):
    folder = FOLDER / "texts" / model
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "model.txt").write_text(model)
    container = {"image": "python", "command": ["python3", "-c", SERVER]}
    storage = [{"name": "STORAGE_URI", "value": f"file://{folder}"}]
    predictor = {"containers": [{**container, "env": storage}]}
    if percent is not None:
        predictor["canaryTrafficPercent"] = percent
    others = {name: {"containers": [container]} for name in components}
    return {
        "apiVersion": "serving.kserve.io/v1beta1",
        "kind": "InferenceService",
        "metadata": {"name": "text"},
        "spec": {"predictor": predictor, **others},
    }


def rollouts():
    assert "must be between 0 and 100" in apply(text_service("a", 101), code=1)
    assert "kserve-sklearnserver" in kubectl("get", "clusterservingruntimes")
    assert "canaryTrafficPercent" in kubectl("explain", "isvc.spec.predictor")
    apply(text_service("a"))
    path, body = "/v1/models/text:predict", {"instances": [1]}
    url = wait_until_ready("text") + path
    with Load(url, body):
        apply(text_service("b", 20))
        wait_until_ready("text")
        assert 10 < shares(url, body)["b"] < 30
        row = kubectl("get", "isvc", "text", "--no-headers").split()[2:7]
        assert row == ["True", "80", "20", "text-predictor-00001", "text-predictor-00002"], row
        previous = get("text")["status"]["components"]["predictor"]["traffic"][1]
        assert shares(previous["url"] + path, body, 20) == {"a": 100}
        assert "[text-predictor-00002-0] loading b" in muster("logs", "text")

        canary = pods("text")["text-predictor-00002-0"]
        apply(text_service("b"))
        until("the old replica stops", lambda: list(pods("text").values()) == [canary])

        apply(text_service("broken"))
        assert "this is no model" in muster("wait", "isvc/text", code=1)
        states = get("text")["status"]["modelStatus"]["states"]
        assert states == {"activeModelState": "Loaded", "targetModelState": "FailedToLoad"}, states
        assert "this is no model" in muster("explain", "text")
        assert re.search(r"text-predictor-00002 +100% +1/1", muster("describe", "text"))

        apply(text_service("b", transformer=True))
        muster("wait", "isvc/text")
    assert post(url, body) == {"predictions": ["bb"]}
    steps = [{"name": "x", "serviceName": "text"}, {"name": "y", "serviceName": "text"}]
    apply(
        {
            "apiVersion": "serving.kserve.io/v1alpha1",
            "kind": "InferenceGraph",
            "metadata": {"name": "both"},
            "spec": {"nodes": {"root": {"routerType": "Ensemble", "steps": steps}}},
        }
    )
    assert post(wait_until_ready("both", "ig"), body)["y"] == {"predictions": ["bb"]}
    muster("delete", "isvc", "text")
    until("all replicas stop", lambda: not pods("text"))


TRANSFORMER = """
import argparse, kserve
class Scale(kserve.Model):
    def preprocess(self, payload, headers=None):
        return {"instances": [[value / 10 for value in row] for row in payload["instances"]]}
parser = argparse.ArgumentParser(parents=[kserve.model_server.parser])
model = Scale(parser.parse_known_args()[0].model_name)
model.ready = True
kserve.ModelServer().start([model])
"""


def build_transformer_image():
    """Packs this interpreter, its packages and TRANSFORMER in the format of `docker save`."""
    python, paths = Path(sys.executable).resolve(), sysconfig.get_paths()
    standard, packages = Path(paths["stdlib"]), Path(paths["purelib"])
    modules = [python, *standard.glob("lib-dynload/*.so"), *packages.glob("**/*.so")]
    linked = subprocess.run(["ldd", *modules], capture_output=True, text=True).stdout
    libraries = set(re.findall(r"(/\S+) \(0x", linked))

    def add(archive, name, data):
        entry = tarfile.TarInfo(name)
        entry.size = len(data)
        archive.addfile(entry, io.BytesIO(data))

    def is_needed(entry):
        return None if re.search(r"/(tests?|site-packages|config-[^/]*)$", entry.name) else entry

    layer = FOLDER / "layer.tar"
    with tarfile.open(layer, "w", dereference=True) as archive:
        archive.add(python, "usr/local/bin/python")
        archive.add(standard, f"usr/local/lib/{standard.name}", filter=is_needed)
        archive.add(packages, "packages", filter=is_needed)
        archive.add(FOLDER, "tmp", recursive=False)
        for library in libraries:
            if not library.startswith(str(packages)):
                archive.add(library, library if "/ld-" in library else f"lib/{Path(library).name}")
        add(archive, "transformer.py", TRANSFORMER.encode())
    with layer.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    config = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
        "os": "linux",
        "config": {
            "Entrypoint": ["/usr/local/bin/python", "/transformer.py"],
            "Env": ["PYTHONPATH=/packages", "LD_LIBRARY_PATH=/lib", "HOME=/tmp"],
        },
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
    }
    listing = [{"Config": "config.json", "RepoTags": ["transformer:1"], "Layers": ["layer.tar"]}]
    with tarfile.open(FOLDER / "transformer.tar", "w") as archive:
        add(archive, "manifest.json", json.dumps(listing).encode())
        add(archive, "config.json", json.dumps(config).encode())
        archive.add(layer, "layer.tar")
    layer.unlink()
    return FOLDER / "transformer.tar"


CREDENTIALS = """
apiVersion: v1
kind: Secret
metadata:
  name: bucket
  annotations: {{serving.kserve.io/s3-endpoint: "{server}", serving.kserve.io/s3-usehttps: "0"}}
stringData:
  AWS_ACCESS_KEY_ID: tester
  AWS_SECRET_ACCESS_KEY: {key}
  AWS_ENDPOINT_URL: http://{server}
  STORAGE_EMULATOR_HOST: http://{server}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{name: default}}
secrets: [{{name: bucket}}]
"""

SKLEARN = """
apiVersion: serving.kserve.io/v1beta1
kind: InferenceService
metadata:
  name: small-or-large
spec:
  predictor:
    sklearn:
      storageUri: gs://runs/sklearn
      resources:
        limits: {cpu: "1", memory: 2Gi}
"""

TENSORFLOW = """
apiVersion: serving.kserve.io/v1beta1
kind: InferenceService
metadata:
  name: sums
  annotations:
    sidecar.istio.io/inject: "false"
spec:
  predictor:
    minReplicas: 2
    maxReplicas: 10
    scaleTarget: 80
    scaleMetric: concurrency
    tensorflow:
      storageUri: s3://runs/times-1
      runtimeVersion: "2.13.0"
      resources:
        limits: {nvidia.com/gpu: 1}
  transformer:
    containers:
      - name: kserve-container
        image: IMAGE
"""

SAVE_MODELS = """
import sys, tensorflow as tf
for factor in (1, 2):
    module = tf.Module()
    module.factor = tf.Variable(float(factor))
    call = lambda x: {"y": tf.reduce_sum(x, axis=1) * module.factor}
    module.call = tf.function(call, input_signature=[tf.TensorSpec([None, 2], name="x")])
    tf.saved_model.save(module, f"{sys.argv[1]}/times-{factor}/1", signatures=module.call)
"""


def upload(server, command):
    """Copies what a command writes to MODELS to the bucket `runs`."""
    import boto3

    run(command)
    keys = {"aws_access_key_id": "tester", "aws_secret_access_key": "open-sesame"}
    client = boto3.client("s3", endpoint_url=f"http://{server}", region_name="us-east-1", **keys)
    for file in filter(Path.is_file, MODELS.glob("**/*")):
        client.upload_file(file, "runs", str(file.relative_to(MODELS)))


def scikit_learn(server):
    import kserve
    from kubernetes.client import V1ObjectMeta

    upload(server, [sys.executable, Path(__file__).with_name("make_models.py"), MODELS, "sklearn"])
    apply(CREDENTIALS.format(server=server, key="wrong"))
    apply(SKLEARN)
    assert "Secret bucket" in muster("wait", "isvc/small-or-large", code=1)
    apply(CREDENTIALS.format(server=server, key="open-sesame"))
    body = {"instances": [[0, 0, 0, 0], [9, 9, 9, 9]]}
    url = wait_until_ready("small-or-large")
    assert post(f"{url}/v1/models/small-or-large:predict", body) == {"predictions": [0, 1]}
    assert "canaryTrafficPercent" not in apply(SKLEARN)
    assert get("small-or-large")["metadata"]["generation"] == 1

    client = kserve.KServeClient(config_file=str(CONFIG))
    model = kserve.V1beta1SKLearnSpec(storage_uri="s3://runs/sklearn")
    service = kserve.V1beta1InferenceService(
        api_version=kserve.constants.KSERVE_V1BETA1,
        kind="InferenceService",
        metadata=V1ObjectMeta(name="sdk", namespace="default"),
        spec=kserve.V1beta1InferenceServiceSpec(
            predictor=kserve.V1beta1PredictorSpec(sklearn=model)
        ),
    )
    waiting = {"namespace": "default", "polling_interval": 1, "timeout_seconds": 120}
    client.create(service)
    client.wait_isvc_ready("sdk", **waiting)
    service.spec.predictor.canary_traffic_percent = 10
    model.storage_uri = "gs://runs/sklearn"
    patched = client.patch("sdk", service, namespace="default")
    client.wait_isvc_ready("sdk", expected_generation=patched["metadata"]["generation"], **waiting)
    status = client.get("sdk", namespace="default")["status"]
    assert [target["percent"] for target in status["components"]["predictor"]["traffic"]] == [10, 90]
    assert post(f"{status['url']}/v1/models/sdk:predict", body) == {"predictions": [0, 1]}
    client.wait_isvc_ready("sdk", namespace="default", watch=True, timeout_seconds=60)
    client.delete("sdk", namespace="default")


def tensorflow(server, python):
    upload(server, [python, "-c", SAVE_MODELS, MODELS])
    apply(CREDENTIALS.format(server=server, key="open-sesame"))
    manifest = yaml.safe_load(TENSORFLOW.replace("IMAGE", str(build_transformer_image())))
    assert apply(manifest) == "inferenceservice.serving.kserve.io/sums created\n"
    url, body = wait_until_ready("sums") + "/v1/models/sums:predict", {"instances": [[10, 20]]}
    assert post(url, body) == {"predictions": [3.0]}
    assert len(pods("sums")) == 3
    with Load(url, body):
        manifest["spec"]["predictor"]["canaryTrafficPercent"] = 20
        manifest["spec"]["predictor"]["tensorflow"]["storageUri"] = "s3://runs/times-2"
        apply(manifest)
        wait_until_ready("sums")
    seen = shares(url, body, 500)
    print(seen)
    assert 13 < seen["6.0"] < 27 and seen["3.0"] + seen["6.0"] > 99.9, seen
    assert len(pods("sums")) == 5


globals()[sys.argv[2]](*sys.argv[3:])
