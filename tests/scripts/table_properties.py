"""table_properties.py FOLDER SEEDS MUSTER...: compares served models with their libraries.

For each of the SEEDS, such as 1,2,3, it makes a table, trains every library on it, serves each
format with the command MUSTER, and sends rows over V1, V2 and gRPC. The reference is the prediction
of the model in this process. The answer must be equal. Input that a model cannot use must get a 400
that names the column. The variable MODELS selects models by a part of their names.
"""

import json
import os
import pickle
import subprocess
import sys
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import catboost
import cloudpickle
import joblib
import lightgbm
import mlflow
import numpy as np
import pandas as pd
import tritonclient.grpc as triton
import xgboost
from mlflow.models import ModelSignature
from mlflow.types.schema import Array, ColSpec, DataType, Schema, TensorSpec
from sklearn.compose import make_column_transformer
from sklearn.ensemble import HistGradientBoostingRegressor, RandomForestClassifier
from sklearn.feature_extraction import DictVectorizer
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.impute import SimpleImputer
from sklearn.linear_model import Ridge
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, OneHotEncoder, StandardScaler
from tritonclient.utils import InferenceServerException

ROWS = 240
NUMBERS = ["age", "visits", "is member"]
TEXTS = ["plan", "postcode"]
CATEGORIES = [*TEXTS, "store", "account"]
NULLABLE = ["age", *TEXTS]
MLFLOW_PACKAGES = [f"{module.__name__}=={module.__version__}" for module in (mlflow, pd)]


def make_table(random):
    def pick(values):
        return random.choice(values, ROWS)

    words = ["free", "pro", "team", "", "nan", "a b"]
    table = pd.DataFrame(
        {
            "age": random.normal(40, 10, ROWS).round(random.integers(3)),
            "visits": random.integers(20, size=ROWS),
            "is member": pick([True, False]),
            "plan": pick(random.choice(words, 4, replace=False)),
            "postcode": pick(["01067", "10115", "1", "2", "1e3"]),
            # Some seeds get categories that are also codes.
            "store": pick(random.choice(random.choice([6, 60]), 4, replace=False)),
            # As floats, these are equal.
            "account": pick(2**60 + np.arange(4)),
            "note": [" ".join(random.choice(["good", "bad", "größer"], 2)) for _ in range(ROWS)],
            "joined": pd.Timestamp("2030-01-01") + pd.to_timedelta(pick(9000), unit="h"),
        }
    )
    for name in NULLABLE:
        table[name] = table[name].mask(random.random(ROWS) < random.choice([0.05, 0.3]))

    target = table.age.fillna(70) / 10 + table.visits + table.joined.dt.day_of_week
    for name in [*CATEGORIES, "is member", "note"]:
        target += random.normal(0, 20, 20)[pd.factorize(table[name])[0]]
    return table[list(random.permutation(table.columns))], target + random.normal(0, 20, ROWS)


def select(table, names):
    return table[[name for name in table if name in names]]


class Case(NamedTuple):
    file: str
    """Below the folder."""
    features: pd.DataFrame
    expected: Any
    takes_lists: bool = True
    parameters: dict = {}


def sklearn_cases(table, target, folder):
    def encoder():
        return OneHotEncoder(sparse_output=False)

    def case(file, model, features, target=target, **traits):
        model.fit(features, target)
        if file.endswith(".joblib"):
            joblib.dump(model, folder / file, compress=3)
        else:
            dumps = cloudpickle.dumps if "own" in file else pickle.dumps
            (folder / file).write_bytes(dumps(model))
        return Case(file, features, model.predict(features), **traits)

    def columns():
        return make_column_transformer(
            (make_pipeline(SimpleImputer(), StandardScaler()), NUMBERS),
            (make_pipeline(SimpleImputer(strategy="most_frequent"), encoder()), ["plan"]),
            (encoder(), ["postcode", "store", "account"]),
            (TfidfVectorizer(), "note"),
        )

    def derive(rows):
        derived = {
            "day": rows.joined.dt.day_of_week,
            "digit": rows.account % 10,
            "store": rows.store.astype(str),
            "postcode": rows.postcode.fillna("none"),
            "is adult": rows.age > 35,
        }
        return pd.DataFrame(derived)

    labels = np.where(target > target.median(), "stays", "leaves")
    yield case("ridge.joblib", make_pipeline(columns(), Ridge()), table)
    yield case("forest.pkl", make_pipeline(columns(), RandomForestClassifier(5)), table, labels)
    yield case("numbers.pkl", make_pipeline(SimpleImputer(), Ridge()), select(table, NUMBERS))
    for form, threshold in ("dense", 0), ("sparse", 1):
        lenient = OneHotEncoder(handle_unknown="ignore")
        steps = (lenient, ["age", "postcode", "is member", "store"]), (TfidfVectorizer(), "note")
        first = make_column_transformer(*steps, remainder="passthrough", sparse_threshold=threshold)
        features = select(table, [*NUMBERS, "postcode", "store", "note"])
        yield case(f"{form}.pkl", make_pipeline(first, xgboost.XGBRegressor()), features)
    yield case("own.pkl", make_pipeline(FunctionTransformer(derive), encoder(), Ridge()), table)

    typed = select(table, NUMBERS + CATEGORIES).astype(dict.fromkeys(CATEGORIES, "category"))
    yield case("histogram.joblib", HistGradientBoostingRegressor(max_iter=10), typed)
    scaled = make_column_transformer((StandardScaler(), ["age"]), remainder="passthrough")
    booster = lightgbm.LGBMRegressor(n_estimators=10, min_data_per_group=5, verbose=-1)
    yield case("steps.joblib", make_pipeline(scaled.set_output(transform="pandas"), booster), typed)

    cats = catboost.CatBoostRegressor(10, cat_features=CATEGORIES, verbose=0, train_dir=folder)
    filled = select(table, NUMBERS + CATEGORIES).fillna(dict.fromkeys(TEXTS, "none"))
    yield case("catboost.pkl", cats, filled)

    features = select(table, ["visits", "store", "note"])
    model = make_pipeline(DictVectorizer(), Ridge()).fit(records(features), target)
    joblib.dump(model, folder / "dicts.pkl")
    yield Case("dicts.pkl", features, model.predict(records(features)), takes_lists=False)


def booster_cases(table, target, folder):
    features = select(table, NUMBERS + CATEGORIES).astype(dict.fromkeys(CATEGORIES, "category"))
    half = ROWS // 2
    classes = pd.qcut(target, 3, labels=False)

    for kind, labels in ("Regressor", target), ("Classifier", classes):
        model = getattr(xgboost, f"XGB{kind}")(enable_categorical=True, early_stopping_rounds=20)
        held_out = [(features[half:], labels[half:])]
        model.fit(features[:half], labels[:half], eval_set=held_out, verbose=False)
        for ending in "json", "ubj", "pkl":
            file = f"xgboost-{kind.lower()}.{ending}"
            if ending == "pkl":
                joblib.dump(model, folder / file)
            else:
                model.save_model(folder / file)
            yield Case(file, features, model.predict(features))

    matrix = xgboost.DMatrix(features, target, enable_categorical=True)
    booster = xgboost.train({}, matrix, 10)
    booster.save_model(folder / "xgboost-booster.json")
    yield Case("xgboost-booster.json", features, booster.predict(matrix))

    model = lightgbm.LGBMClassifier(n_estimators=10, min_data_per_group=5, verbose=-1)
    model.fit(features, classes.map(str))
    joblib.dump(model, folder / "lightgbm-classifier.pkl")
    yield Case("lightgbm-classifier.pkl", features, model.predict(features))
    model.booster_.save_model(folder / "lightgbm.txt")
    joblib.dump(model.booster_, folder / "lightgbm-booster.pkl")
    for file in "lightgbm.txt", "lightgbm-booster.pkl":
        yield Case(file, features, model.booster_.predict(features))


def mlflow_cases(table, target, folder):
    class Score(mlflow.pyfunc.PythonModel):
        def predict(self, context, model_input, params=None):
            rows = model_input
            score = rows.age.fillna(0) * params["factor"] + rows.account % 10 + rows["is member"]
            return (score + rows.joined.dt.hour + rows.postcode.fillna("").str.len()).to_numpy()

    parameters = {"factor": 2.5}
    signature = mlflow.models.infer_signature(table, params={"factor": 1.0})
    path = folder / "mlflow-own"
    mlflow.pyfunc.save_model(
        path, python_model=Score(), signature=signature, pip_requirements=MLFLOW_PACKAGES
    )
    expected = mlflow.pyfunc.load_model(path).predict(table, parameters)
    yield Case(path.name, table, expected, parameters=parameters)

    features = select(table, NUMBERS + CATEGORIES)
    columns = make_column_transformer((SimpleImputer(), NUMBERS), (OneHotEncoder(), CATEGORIES))
    model = make_pipeline(columns, Ridge()).fit(features, target)
    mlflow.sklearn.save_model(
        model,
        folder / "mlflow-sklearn",
        signature=mlflow.models.infer_signature(features, target.to_numpy()),
        serialization_format="cloudpickle",
        pip_requirements=MLFLOW_PACKAGES,
    )
    yield Case("mlflow-sklearn", features, model.predict(features))


def check_mlflow_order(folder):
    """Without a signature, the names that the estimator has recorded order the columns."""
    features = pd.DataFrame({"b c": [1.0, 2.0, 4.0], "a": [3.0, 1.0, 2.0]})
    model = Ridge().fit(features, [1, 2, 3])
    path = folder / "mlflow-order"
    mlflow.sklearn.save_model(
        model, path, serialization_format="cloudpickle", pip_requirements=MLFLOW_PACKAGES
    )
    with served(path, {}, None) as client:
        answer = client.v1({"instances": records(features[["a", "b c"]].assign(extra=1))})
        np.testing.assert_allclose(answer, model.predict(features))


def cells(column):
    def plain(cell):
        return cell.isoformat() if isinstance(cell, pd.Timestamp) else cell

    return [None if pd.isna(cell) else plain(cell) for cell in column.astype(object)]


def records(rows):
    return [dict(zip(rows, row)) for row in zip(*(cells(rows[name]) for name in rows))]


def datatype(column):
    dtype = column.cat.categories.dtype if column.dtype == "category" else column.dtype
    return {"f": "FP64", "i": "INT64", "b": "BOOL"}.get(dtype.kind, "BYTES")


class RefusedError(Exception):
    pass


class Client:
    def __init__(self, url, name, parameters, random):
        self.address, self.name = urlsplit(url).netloc, name
        self.prefix, self.parameters, self.random = urlsplit(url).path, parameters, random
        self.triton = triton.InferenceServerClient(self.address)

    def post(self, path, body):
        connection = HTTPConnection(self.address, timeout=120)
        connection.request("POST", self.prefix + path, json.dumps(body))
        response = connection.getresponse()
        answer = json.load(response)
        connection.close()
        if response.status == 400:
            raise RefusedError(answer["error"])
        assert response.status == 200, answer
        return answer

    def v1(self, body):
        body |= {"params": self.parameters} if self.parameters else {}
        return self.post(f"/v1/models/{self.name}:predict", body)["predictions"]

    def lists(self, rows):
        return self.v1({"instances": [list(row.values()) for row in records(rows)]})

    def objects(self, rows):
        shuffle = self.random.permutation
        shuffled = [{key: row[key] for key in shuffle(list(row))} for row in records(rows)]
        return self.v1({"instances": shuffled})

    def split(self, rows):
        data = [list(row.values()) for row in records(rows)]
        return self.v1({"dataframe_split": {"columns": list(rows), "data": data}})

    def v2(self, rows):
        shape = [len(rows), 1][: self.random.integers(1, 3)]
        inputs = [
            {"name": name, "shape": shape, "datatype": datatype(column), "data": cells(column)}
            for name, column in rows.items()
        ]
        body = {"inputs": inputs, "parameters": self.parameters}
        [output] = self.post(f"/v2/models/{self.name}/infer", body)["outputs"]
        return np.reshape(output["data"], output["shape"])

    def grpc(self, rows):
        inputs = []
        for name, column in rows.items():
            kind = datatype(column)
            dtype = {"FP64": float, "INT64": np.int64, "BOOL": bool, "BYTES": object}[kind]
            inputs.append(triton.InferInput(name, [len(rows)], kind))
            inputs[-1].set_data_from_numpy(np.array(cells(column), dtype=dtype))
        try:
            result = self.triton.infer(self.name, inputs, parameters=self.parameters or None)
        except InferenceServerException as error:
            assert error.status() == "StatusCode.INVALID_ARGUMENT", error
            raise RefusedError(error.message()) from None
        array = result.as_numpy(result.get_response().outputs[0].name)
        return array.astype(str) if array.dtype == object else array


def assert_equal(answer, expected):
    if expected.dtype.kind == "f":
        np.testing.assert_allclose(answer, expected, rtol=1e-6, atol=1e-9)
    else:
        assert list(answer) == list(expected), (answer, expected)


def check_rows(client, case, chosen, random):
    rows = case.features.iloc[chosen]
    expected = case.expected[chosen]
    if case.takes_lists:
        try:
            assert_equal(client.lists(rows), expected)
        except RefusedError as error:
            # Without names, a booster cannot always tell a category from a code.
            assert "store" in str(error), error

    rows = rows[list(random.permutation(rows.columns))]
    if random.random() < 0.5:
        rows.insert(random.integers(rows.shape[1]), "extra", 7)
    for send in client.objects, client.split, client.v2:
        assert_equal(send(rows), expected)

    # gRPC has no null for text.
    is_complete = select(rows, TEXTS).notna().all(axis=1).to_numpy()
    if is_complete.any():
        assert_equal(client.grpc(rows[is_complete]), expected[is_complete])


def check_refusals(client, case):
    rows = case.features[case.features.notna().all(axis=1)][:3]
    faults = [("store", rows.drop(columns="store"))] if "store" in rows else []
    if "own" not in case.file:
        faults.append(("visits", rows.assign(visits="many")))
    if case.file.startswith(("xgboost", "ridge", "forest")):
        faults.append(("postcode", rows.assign(postcode="unseen")))
        faults.append(("postcode", rows.assign(postcode=10115)))
        faults.append(("account", rows.assign(account=2**60 + 5)))

    for name, wrong in faults:
        for send in client.objects, client.v2, client.grpc:
            try:
                answer = send(wrong)
            except RefusedError as error:
                assert name in str(error), error
            else:
                raise AssertionError(f"{answer} for a wrong {name}")


@contextmanager
def served(path, parameters, random):
    muster, name = sys.argv[3:], path.name.replace(".", "-")
    command = [*muster, "serve", str(path), "--name", name, "-o", "json"]
    service = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    try:
        yield Client(service["url"], name, parameters, random)
    finally:
        subprocess.run([*muster, "delete", "isvc", name], stdout=subprocess.DEVNULL, check=True)


def check(case, folder, random):
    with served(folder / case.file, case.parameters, random) as client:
        check_rows(client, case, np.arange(ROWS), random)
        has_nulls = np.flatnonzero(case.features.isna().any(axis=1))
        for row in has_nulls[:4]:
            check_rows(client, case, [row], random)
        for size in 1, 2, 3, 8:
            check_rows(client, case, random.choice(ROWS, size), random)
        if case.takes_lists:
            check_refusals(client, case)


def check_mlflow_signatures(folder):
    """Each model describes the input that it gets, which must be the library's."""

    class Describe(mlflow.pyfunc.PythonModel):
        def predict(self, context, model_input, params=None):
            if isinstance(model_input, pd.DataFrame):
                return [repr(sorted(row.items())) for row in model_input.to_dict("records")]
            return [f"{row.dtype} {row.tolist()}" for row in model_input]

    optional = [ColSpec("long", "a"), ColSpec("long", "b", required=False)]
    for name, inputs, instances in [
        ("optional", optional, [{"a": 2**60 + 1, "b": 2**60 + 1}, {"a": 2}, {"b": 4, "a": 5}]),
        ("nested", [ColSpec(Array(DataType.string), "a")], [{"a": ["x"]}, {"a": ["y", "z"]}]),
        ("tensor", [TensorSpec(np.dtype(np.int64), (-1, 2))], [[2**60 + 1, 2], [3, 4]]),
        ("no-signature", None, [{"a": 1, "b": "10115"}, {"b": "x", "a": 0.5}]),
    ]:
        path = folder / f"mlflow-{name}"
        print(path.name, flush=True)
        signature = inputs and ModelSignature(Schema(inputs))
        mlflow.pyfunc.save_model(
            path, python_model=Describe(), signature=signature, pip_requirements=MLFLOW_PACKAGES
        )
        model = mlflow.pyfunc.load_model(path)
        convert = np.array if name == "tensor" else pd.DataFrame
        expected = [model.predict(convert([row]))[0] for row in instances]
        with served(path, {}, None) as client:
            assert client.v1({"instances": instances}) == expected
            assert client.v1({"dataframe_records": instances[-1:]}) == expected[-1:]
            if name == "no-signature":
                answer = client.v1({"dataframe_split": {"data": [[1, "x"]]}})
                assert answer == model.predict(pd.DataFrame([[1, "x"]]))
            if name == "optional":
                check_only_numbers(client, "a")


def check_only_numbers(client, column):
    for wrong in "7", True:
        try:
            answer = client.v1({"instances": [{column: wrong}]})
        except RefusedError as error:
            assert f"column {column} must hold numbers" in str(error), error
        else:
            raise AssertionError(f"{answer} for {wrong!r}")


def main():
    for seed in sys.argv[2].split(","):
        folder = Path(sys.argv[1], seed)
        folder.mkdir(parents=True)
        random = np.random.default_rng(int(seed))
        np.random.seed(int(seed))
        table, target = make_table(random)
        for cases in sklearn_cases, booster_cases, mlflow_cases:
            for case in cases(table, target, folder):
                if os.environ.get("MODELS", "") in case.file:
                    print(f"seed {seed}: {case.file}", flush=True)
                    check(case, folder, np.random.default_rng(int(seed)))
    if os.environ.get("MODELS", "") in "mlflow":
        check_mlflow_signatures(Path(sys.argv[1]))
        check_mlflow_order(Path(sys.argv[1]))


if __name__ == "__main__":
    main()
