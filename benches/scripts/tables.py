"""The models of the serving benchmark, and the code that the kserve SDK needs to serve them.

tables.py train|version|serve FOLDER [PORT]

The name of FOLDER selects the model. `train` also writes a request and the library's answer to it.
"""

import json
import sys
from importlib.metadata import version
from pathlib import Path
from typing import Any

import joblib
import numpy as np
import pandas as pd

NUMBERS = ["age", "income", "visits"]
CATEGORIES = ["plan", "postcode", "store"]


def mixed_table() -> tuple[pd.DataFrame, pd.Series]:
    random = np.random.default_rng(0)
    table = pd.DataFrame(
        {
            "age": random.normal(40, 10, 2000).round(1),
            "income": random.lognormal(10, 1, 2000).round(2),
            "visits": random.integers(30, size=2000),
            "plan": random.choice(["free", "pro", "team"], 2000),
            "postcode": random.choice([f"{code:05}" for code in range(1000, 9000, 400)], 2000),
            "store": random.choice([10, 20, 30, 40], 2000),
        }
    )
    target = table.age / 10 + table.store * 7 % 30 + table.plan.str.len() + table.visits
    return table, target + table.postcode.astype(int) % 7


def fit(name: str) -> tuple[Any, Any]:
    """Returns a model and two rows for it."""
    from sklearn.compose import make_column_transformer
    from sklearn.datasets import load_iris
    from sklearn.linear_model import Ridge
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder, StandardScaler
    from sklearn.svm import SVC

    if name == "iris":
        rows = np.array([[6.8, 2.8, 4.8, 1.4], [6.0, 3.4, 4.5, 1.6]])
        return SVC().fit(*load_iris(return_X_y=True)), rows

    table, target = mixed_table()
    if name == "pipeline":
        steps = (StandardScaler(), NUMBERS), (OneHotEncoder(), CATEGORIES)
        return make_pipeline(make_column_transformer(*steps), Ridge()).fit(table, target), table[:2]

    from lightgbm import LGBMRegressor

    table = with_categories(table)
    return LGBMRegressor(n_jobs=1, verbose=-1).fit(table, target), table[:2]


def with_categories(table: pd.DataFrame) -> pd.DataFrame:
    return table.astype(dict.fromkeys(CATEGORIES, "category"))


def request(rows: Any) -> dict[str, Any]:
    if isinstance(rows, np.ndarray):
        data = rows.ravel().tolist()
        return {"inputs": [{"name": "x", "shape": rows.shape, "datatype": "FP32", "data": data}]}

    inputs = []
    for name, column in rows.items():
        data = column.tolist()
        datatype = {float: "FP64", int: "INT64", str: "BYTES"}[type(data[0])]
        inputs.append({"name": name, "shape": [len(data)], "datatype": datatype, "data": data})
        if datatype == "BYTES":
            inputs[-1]["parameters"] = {"content_type": "str"}
    return {"parameters": {"content_type": "pd"}, "inputs": inputs}


MLSERVER_RUNTIME = f"""
from mlserver.codecs import NumpyRequestCodec
from mlserver_sklearn import SKLearnModel

class Categories(SKLearnModel):
    async def predict(self, payload):
        table = self.decode_request(payload).astype(dict.fromkeys({CATEGORIES}, "category"))
        return NumpyRequestCodec.encode_response(self.name, self._model.predict(table))
"""
"""Neither peer gives LightGBM the type `category` by itself."""


def train(folder: Path) -> None:
    model, rows = fit(folder.name)
    folder.mkdir(exist_ok=True)
    joblib.dump(model, folder / "model.joblib")
    (folder / "request.json").write_text(json.dumps(request(rows)))
    (folder / "answer.json").write_text(json.dumps(model.predict(rows).tolist()))

    settings = {"name": folder.name, "implementation": "mlserver_sklearn.SKLearnModel"}
    if folder.name == "lightgbm":
        (folder / "runtime.py").write_text(MLSERVER_RUNTIME)
        settings["implementation"] = "runtime.Categories"
    (folder / "model-settings.json").write_text(json.dumps(settings))
    print("scikit-learn", version("scikit-learn"))


def serve(folder: Path, port: int) -> None:
    import kserve
    import uvicorn
    from kserve.utils.utils import get_predict_input, get_predict_response

    estimator = joblib.load(folder / "model.joblib")

    class Table(kserve.Model):
        def predict(self, payload: Any, *_args: Any, **_kwargs: Any) -> Any:
            rows = get_predict_input(payload)
            if self.name == "lightgbm":
                rows = with_categories(rows)
            return get_predict_response(payload, estimator.predict(rows), self.name)

    class LoopbackConfig(uvicorn.Config):
        """The SDK has no setting for the address."""

        def __init__(self, *args: Any, **kwargs: Any) -> None:
            super().__init__(*args, **{**kwargs, "host": "127.0.0.1", "access_log": False})

    uvicorn.Config = LoopbackConfig
    model = Table(folder.name)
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
