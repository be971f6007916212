"""trainer_initializer.py KUBECONFIG: the Trainer's SDK trains with an initializer."""

import dataclasses
import functools
import http.server
import json
import pathlib
import sys
import tempfile
import threading

from kubeflow.common.types import KubernetesBackendConfig
from kubeflow.trainer import CustomTrainer, HuggingFaceModelInitializer, Initializer, TrainerClient


@dataclasses.dataclass
class MirroredModel(HuggingFaceModelInitializer):
    """The SDK passes each field of an initializer as a variable."""

    hf_endpoint: str | None = None


def start_hub(root: pathlib.Path) -> str:
    """Serves the model team/it under the paths of Hugging Face's hub."""
    files = {
        "api/models/team/it/tree/main": json.dumps(
            [{"type": "file", "path": "weights", "size": 2}]
        ),
        "team/it/resolve/main/weights": "42",
    }
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True)
        (root / name).write_text(text)
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=root)
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"


def train() -> None:
    with open("/workspace/model/weights") as weights:
        print("read", weights.read())


def main(root: pathlib.Path) -> None:
    api = TrainerClient(KubernetesBackendConfig(config_file=sys.argv[1], namespace="default"))
    model = MirroredModel(storage_uri="hf://team/it", hf_endpoint=start_hub(root))
    name = api.train(
        runtime=api.get_runtime("torch-distributed"),
        initializer=Initializer(model=model),
        trainer=CustomTrainer(func=train, num_nodes=2),
    )

    job = api.wait_for_job_status(name, timeout=600)
    steps = sorted((step.name, step.status) for step in job.steps)
    assert steps == [
        ("model-initializer", "Succeeded"),
        ("node-0", "Succeeded"),
        ("node-1", "Succeeded"),
    ], job
    log = list(api.get_job_logs(name, step="model-initializer"))
    assert "Downloaded hf://team/it to /workspace/model" in log, log
    log = list(api.get_job_logs(name, step="node-1"))
    assert "read 42" in log, log


with tempfile.TemporaryDirectory() as folder:
    main(pathlib.Path(folder))
