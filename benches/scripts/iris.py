"""The model of the serving benchmark, and a server for it on the kserve SDK.

iris.py train|version|serve FOLDER [PORT]
"""

import json
import sys
from importlib.metadata import version
from pathlib import Path
from typing import Any

import joblib


def train(folder: Path) -> None:
    from sklearn.datasets import load_iris
    from sklearn.svm import SVC

    folder.mkdir(exist_ok=True)
    joblib.dump(SVC().fit(*load_iris(return_X_y=True)), folder / "model.joblib")
    settings = {"name": "iris", "implementation": "mlserver_sklearn.SKLearnModel"}
    (folder / "model-settings.json").write_text(json.dumps(settings))
    print("scikit-learn", version("scikit-learn"))


def serve(folder: Path, port: int) -> None:
    import kserve
    import uvicorn
    from kserve.utils.utils import get_predict_input, get_predict_response

    estimator = joblib.load(folder / "model.joblib")

    class Iris(kserve.Model):
        def predict(self, payload: Any, *_args: Any, **_kwargs: Any) -> Any:
            return get_predict_response(
                payload, estimator.predict(get_predict_input(payload)), self.name
            )

    class LoopbackConfig(uvicorn.Config):
        """The SDK has no setting for the address."""

        def __init__(self, *args: Any, **kwargs: Any) -> None:
            super().__init__(*args, **{**kwargs, "host": "127.0.0.1", "access_log": False})

    uvicorn.Config = LoopbackConfig
    model = Iris("iris")
    model.ready = True
    server = kserve.ModelServer(http_port=port, enable_grpc=False, enable_latency_logging=False)
    server.start([model])


if __name__ == "__main__":
    action, folder = sys.argv[1], Path(sys.argv[2])
    if action == "train":
        train(folder)
    elif action == "version":
        print("kserve", version("kserve"))
    else:
        serve(folder, int(sys.argv[3]))
