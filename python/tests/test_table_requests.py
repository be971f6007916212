"""The forms of requests that the model server accepts for tables, and those that it refuses."""

import json
from argparse import Namespace

import joblib
import lightgbm
import numpy as np
import pandas as pd
import pytest
import xgboost
from sklearn import preprocessing
from sklearn.base import BaseEstimator, TransformerMixin
from sklearn.compose import make_column_transformer
from sklearn.ensemble import VotingRegressor
from sklearn.feature_extraction import DictVectorizer
from sklearn.feature_extraction.text import CountVectorizer, TfidfVectorizer
from sklearn.impute import SimpleImputer
from sklearn.linear_model import Ridge
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, OneHotEncoder, StandardScaler

from muster_serving import tabular
from muster_serving.api import Api, Request
from muster_serving.model import RequestError, to_array
from muster_serving.model_version import version_of

RANDOM = np.random.default_rng(0)
NUMBERS = pd.DataFrame({"age": RANDOM.normal(40, 10, 80), "store": RANDOM.choice([10, 20, 30], 80)})
MIXED = NUMBERS.assign(plan=RANDOM.choice(["10115", "20095"], 80))
TARGET = NUMBERS.age / 10 + NUMBERS.store * 7 % 30 + RANDOM.normal(0, 10, 80)


class Server:
    def __init__(self, path, kind, results="library"):
        model = tabular.load(Namespace(format=kind, model_dir=path, results=results))
        self.api = Api("m", model, 1 << 20)

    def post(self, path, body):
        response = self.api.handle(Request(b"POST", path, {}, json.dumps(body).encode()))
        return response.status, json.loads(response.body)

    def predict(self, instances):
        status, answer = self.post("/v1/models/m:predict", {"instances": instances})
        assert status == 200, answer
        return answer["predictions"]

    def refusal(self, instances):
        status, answer = self.post("/v1/models/m:predict", {"instances": instances})
        assert status == 400, answer
        return answer["error"]

    def infer(self, frame, output="output-0"):
        inputs = []
        for name, column in frame.items():
            datatype = {"f": "FP64", "i": "INT64"}.get(column.dtype.kind, "BYTES")
            shape, data = [len(column), 1], column.tolist()
            inputs.append({"name": name, "datatype": datatype, "shape": shape, "data": data})
        body = {"inputs": inputs, "outputs": [{"name": output}]}
        status, answer = self.post("/v2/models/m/infer", body)
        assert status == 200, answer
        return np.reshape(answer["outputs"][0]["data"], answer["outputs"][0]["shape"])


@pytest.fixture
def serve(tmp_path):
    def start(model, results="library"):
        joblib.dump(model, tmp_path / "model.pkl")
        return Server(tmp_path / "model.pkl", "sklearn", results)

    return start


def objects(frame):
    return frame.to_dict("records")


def assert_close(answer, expected):
    np.testing.assert_allclose(answer, expected, rtol=1e-6)


def test_extra_and_dropped_columns_do_not_matter(serve):
    columns = make_column_transformer((StandardScaler(), ["age"]), (OneHotEncoder(), ["plan"]))
    model = make_pipeline(columns, Ridge()).fit(MIXED, TARGET)
    server, expected = serve(model), model.predict(MIXED)

    rows = objects(MIXED[["plan", "age"]])
    rows[1]["comment"] = {"any": ["thing"]}
    assert_close(server.predict(rows), expected)
    assert_close(server.infer(MIXED.assign(id=1)), expected)
    assert len(server.predict(server.api.model.example())) == 1


@pytest.mark.parametrize(
    ("row", "message"),
    [
        ({"store": 10, "plan": "10115"}, "column age is missing"),
        ({"age": 1, "store": 10, "plan": 10115}, "the categories of plan are text"),
        ({"age": 1, "store": "10", "plan": "10115"}, "the categories of store are numbers"),
        ({"age": 1, "store": 11, "plan": "10115"}, "11 is not a category of store"),
        ({"age": "old", "store": 10, "plan": "10115"}, "text in age"),
        ({"age": None, "store": 10, "plan": "10115"}, "nulls in age"),
    ],
)
def test_a_refusal_names_the_column(serve, row, message):
    columns = make_column_transformer((OneHotEncoder(), ["store", "plan"]), remainder="passthrough")
    server = serve(make_pipeline(columns, Ridge()).fit(MIXED, TARGET))
    assert message in server.refusal([row])
    assert message in server.refusal([*objects(MIXED[:2]), row])


@pytest.mark.parametrize("model", [Ridge(), xgboost.XGBRegressor(), lightgbm.LGBMRegressor()])
def test_a_model_without_names_refuses_keys_that_it_cannot_order(serve, model):
    server = serve(model.fit(NUMBERS.to_numpy(), TARGET))
    expected = model.predict(NUMBERS.to_numpy())

    assert "no order: age, store" in server.refusal(objects(NUMBERS))
    assert_close(server.predict(objects(NUMBERS.set_axis([0, 1], axis=1)[[1, 0]])), expected)
    assert_close(server.infer(NUMBERS), expected)


@pytest.mark.parametrize("names", [("x0", "x1"), ("f1", "f2"), ("feature_0", "feature_1")])
def test_keys_that_are_positions_order_the_columns(serve, names):
    model = Ridge().fit(NUMBERS.to_numpy(), TARGET)
    rows = objects(NUMBERS.set_axis(names, axis=1).iloc[:, ::-1])
    assert_close(serve(model).predict(rows), model.predict(NUMBERS.to_numpy()))


def test_inputs_that_have_an_order_keep_it_whatever_their_names(serve):
    model = Ridge().fit(NUMBERS.to_numpy(), TARGET)
    renamed = NUMBERS.set_axis(["1", "0"], axis=1)
    assert_close(serve(model).infer(renamed), model.predict(NUMBERS.to_numpy()))


def test_a_number_for_a_text_category_is_refused_behind_a_step_that_imputes(serve):
    imputer = SimpleImputer(strategy="most_frequent"), ["plan"]
    fill = make_column_transformer(
        imputer, remainder="passthrough", verbose_feature_names_out=False
    ).set_output(transform="pandas")
    encode = make_column_transformer((OneHotEncoder(handle_unknown="ignore"), ["plan"]))
    model = make_pipeline(fill, encode, Ridge()).fit(MIXED, TARGET)

    server = serve(model)
    assert_close(server.predict(objects(MIXED)), model.predict(MIXED))
    assert "plan are text" in server.refusal([{"age": 1, "store": 10, "plan": 10115}])


def test_a_single_key_needs_no_order(serve):
    ages = NUMBERS[["age"]]
    model = Ridge().fit(ages.to_numpy(), TARGET)
    assert_close(serve(model).predict(objects(ages)), model.predict(ages.to_numpy()))


def test_a_variable_names_the_columns_of_a_model_that_has_none(serve, monkeypatch):
    monkeypatch.setenv("MODEL_COLUMNS", "age, store")
    for model in Ridge(), make_pipeline(Unrecorded(by_name=False), Ridge()):
        server = serve(model.fit(NUMBERS.to_numpy(), TARGET))
        expected = model.predict(NUMBERS.to_numpy())
        assert_close(server.predict(objects(MIXED[["plan", "store", "age"]])), expected)
        assert_close(server.predict(NUMBERS.to_numpy().tolist()), expected)


class Unrecorded(TransformerMixin, BaseEstimator):
    """A step that records nothing about its input, as most that users write."""

    def __init__(self, by_name):
        self.by_name = by_name

    def fit(self, rows, target):
        return self

    def transform(self, rows):
        return rows[["age", "store"]].to_numpy() if self.by_name else np.asarray(rows)


def test_a_step_that_records_no_names_gets_objects_only_if_it_selects_by_name(serve):
    model = make_pipeline(Unrecorded(by_name=True), Ridge()).fit(NUMBERS, TARGET)
    assert_close(serve(model).predict(objects(NUMBERS[["store", "age"]])), model.predict(NUMBERS))
    assert_close(serve(model).infer(NUMBERS), model.predict(NUMBERS))

    model = make_pipeline(Unrecorded(by_name=False), Ridge()).fit(NUMBERS, TARGET)
    assert "no order" in serve(model).refusal(objects(NUMBERS))
    assert_close(serve(model).predict(NUMBERS.to_numpy().tolist()), model.predict(NUMBERS))


def derive(rows):
    return pd.DataFrame({"store": rows.store.astype(str), "day": rows.joined.dt.day_of_week})


def test_own_code_gets_integers_and_dates_whatever_the_other_rows_hold(serve):
    features = NUMBERS.assign(joined=pd.date_range("2030-01-01", periods=80))
    steps = FunctionTransformer(derive), OneHotEncoder(handle_unknown="ignore"), Ridge()
    model = make_pipeline(*steps).fit(features, TARGET)
    rows = objects(features.astype({"joined": str}))

    others = [{**rows[0], "store": None}, {**rows[0], "store": 0.5}, {**rows[0], "joined": None}]
    server = serve(model)
    answers = server.predict(others + rows)
    assert_close(answers[3:], model.predict(features))
    assert_close(answers[:3], [server.predict([row])[0] for row in others])


def store_as_text(rows):
    return rows[["store"]].astype(str)


@pytest.mark.parametrize("dtype", [int, float])
@pytest.mark.parametrize("handle_unknown", ["ignore", "error"])
def test_an_encoder_shows_whether_own_code_takes_integers(serve, dtype, handle_unknown):
    features = NUMBERS.astype({"store": dtype})
    steps = FunctionTransformer(store_as_text), OneHotEncoder(handle_unknown=handle_unknown)
    model = make_pipeline(*steps, Ridge()).fit(features, TARGET)
    assert_close(serve(model).predict(objects(NUMBERS[:9])), model.predict(features[:9]))


def overflow(rows):
    return np.sign(rows[["store"]] ** 19) * rows[["age"]].to_numpy()


def test_whole_numbers_are_refused_if_their_type_decides_the_result(serve, monkeypatch):
    floats = NUMBERS.astype(float)
    model = make_pipeline(FunctionTransformer(overflow), Ridge()).fit(floats, TARGET)
    assert "whole numbers in store" in serve(model).refusal(objects(NUMBERS))
    assert_close(serve(model).predict(objects(floats)), model.predict(floats))
    assert_close(serve(model).infer(NUMBERS), model.predict(NUMBERS))

    for value, features in ("floats", floats), ("integers", NUMBERS):
        monkeypatch.setenv("MODEL_WHOLE_NUMBERS", value)
        assert_close(serve(model).predict(objects(NUMBERS)), model.predict(features))


def test_a_numpy_function_with_integer_arithmetic_counts_as_own_code(serve):
    model = make_pipeline(FunctionTransformer(np.reciprocal), Ridge()).fit(NUMBERS, TARGET)
    assert_close(serve(model).infer(NUMBERS), model.predict(NUMBERS))


def test_categories_of_single_precision_are_found(serve):
    rates = NUMBERS[["store"]] / 100
    single = rates.astype(np.float32)
    model = make_pipeline(OneHotEncoder(handle_unknown="ignore"), Ridge()).fit(single, TARGET)
    assert_close(serve(model).predict(objects(rates)), model.predict(single))


def truncate(rows):
    return rows.astype("int64")


def test_a_null_that_own_code_refuses_does_not_pass_as_a_date(serve):
    model = make_pipeline(FunctionTransformer(truncate), Ridge()).fit(NUMBERS, TARGET)
    assert "nulls in age" in serve(model).refusal([{"age": None, "store": 10}])


def count_tags(rows):
    return np.column_stack([rows.tags.map(len), rows.age])


def test_own_code_gets_a_list_in_a_row_as_one_value(serve):
    features = NUMBERS.assign(tags=[["new"] * (store // 10) for store in NUMBERS.store])
    model = make_pipeline(FunctionTransformer(count_tags), Ridge()).fit(features, TARGET)
    for rows in features, features[features.store == 10]:
        assert_close(serve(model).predict(objects(rows)), model.predict(rows))


@pytest.mark.parametrize("sparse_threshold", [0, 1])
def test_a_column_transformer_gives_the_same_bits_without_a_dataframe(serve, sparse_threshold):
    features = MIXED.assign(store=MIXED.store.mask(MIXED.age > 50), note="some words")
    steps = (OneHotEncoder(), ["plan", "store"]), (TfidfVectorizer(), "note")
    columns = make_column_transformer(
        *steps, remainder="passthrough", sparse_threshold=sparse_threshold
    )
    model = make_pipeline(columns, xgboost.XGBRegressor(n_estimators=5)).fit(features, TARGET)
    server = serve(model)
    # The whole pipeline would also give the answer.
    server.api.model._model = None
    answers = np.float32(server.predict(objects(features)))
    np.testing.assert_array_equal(answers, model.predict(features))


def array_steps():
    numbers, categories = ["age", "store", "score"], ["plan", "store", "is new"]
    for name in "Standard", "MinMax", "MaxAbs", "Robust":
        yield [(getattr(preprocessing, f"{name}Scaler")(), numbers)]
    for name in "OneHot", "Ordinal", "Target":
        yield [(getattr(preprocessing, f"{name}Encoder")(), categories), ("passthrough", [0])]
    yield [(make_pipeline(SimpleImputer(), FunctionTransformer(np.log1p)), slice("age", "store"))]
    yield [(make_pipeline(SimpleImputer(strategy="most_frequent"), OneHotEncoder()), categories)]
    dense = OneHotEncoder(dtype=np.float32, sparse_output=False)
    yield [(dense, ["plan"]), (CountVectorizer(dtype=np.float32), "note")]


@pytest.mark.parametrize("steps", list(array_steps()))
def test_each_step_that_gets_arrays_gives_the_same_bits(serve, steps):
    notes = [f"word{index % 7} word{index % 5}" for index in range(len(MIXED))]
    features = MIXED.assign(score=MIXED.age / 7, note=notes, **{"is new": MIXED.age > 40})
    columns = make_column_transformer(*steps, sparse_threshold=1)
    model = make_pipeline(columns, Ridge()).fit(features, TARGET)
    server = serve(model)
    server.api.model._model = None

    expected = model.predict(features)
    answers = np.array(server.predict(objects(features)), dtype=expected.dtype)
    np.testing.assert_array_equal(answers, expected)


@pytest.mark.parametrize("library", ["sklearn", "lightgbm", "xgboost"])
def test_integers_that_are_equal_as_floats_stay_distinct(serve, library):
    features = NUMBERS.assign(store=NUMBERS.store + 2**60).astype({"store": "category"})
    encoder = make_column_transformer((OneHotEncoder(), ["store"]))
    model = {
        "sklearn": make_pipeline(encoder, Ridge()),
        "lightgbm": lightgbm.LGBMRegressor(min_child_samples=5, verbose=-1),
        "xgboost": xgboost.XGBRegressor(n_estimators=5, enable_categorical=True),
    }[library].fit(features, TARGET)
    assert_close(serve(model).predict(objects(features)), model.predict(features))


def test_boosters_inside_an_ensemble_get_their_categories(serve):
    features = MIXED.astype({"store": "category", "plan": "category"})
    members = [
        ("a", lightgbm.LGBMRegressor(min_child_samples=5, verbose=-1)),
        ("b", xgboost.XGBRegressor(n_estimators=5, enable_categorical=True)),
    ]
    model = VotingRegressor(members).fit(features, TARGET)
    assert_close(serve(model).predict(objects(features[3:4])), model.predict(features)[3:4])


def test_vectorizers_get_texts_and_objects(serve):
    texts = ["good film", "bad film", "good book"]
    model = make_pipeline(TfidfVectorizer(), Ridge()).fit(texts, [1, 2, 3])
    assert_close(serve(model).predict(texts), model.predict(texts))
    assert_close(serve(model).infer(pd.DataFrame({"text": texts})), model.predict(texts))

    rows = [{"a": 1, "tags": ["x", "y"]}, {"b": "c"}, {"a": 2}]
    model = make_pipeline(DictVectorizer(), Ridge()).fit(rows, [1, 2, 3])
    assert_close(serve(model).predict(rows), model.predict(rows))


def test_lists_of_objects_are_rows_for_kserve_and_one_row_otherwise(serve):
    model = lightgbm.LGBMRegressor(min_child_samples=5, verbose=-1).fit(NUMBERS, TARGET)
    parts = [{"store": 20}, {"age": 50.0}]
    as_rows = pd.DataFrame(parts, columns=["age", "store"])
    assert_close(serve(model, "kserve").predict([parts]), model.predict(as_rows))
    assert_close(serve(model).predict([parts]), model.predict(as_rows.sum().to_frame().T))
    assert_close(serve(model).predict([objects(NUMBERS)]), model.predict(NUMBERS))


def test_columns_by_row_label_are_aligned_by_label(serve):
    model = Ridge().fit(NUMBERS, TARGET)
    columns = {"store": NUMBERS.store[::-1].to_dict(), "age": NUMBERS.age.to_dict()}
    assert_close(serve(model).predict([columns]), model.predict(NUMBERS))

    ragged = [{"age": [1, 2], "store": [10]}, {"age": [3], "store": [20, 30]}]
    assert "age and store must have the same rows" in serve(model).refusal(ragged)


@pytest.mark.parametrize("kind", ["XGBRegressor", "XGBClassifier", "XGBRanker"])
def test_xgboost_answers_as_the_class_that_saved_it_except_for_kserve(tmp_path, kind):
    labels = TARGET if kind == "XGBRegressor" else TARGET.gt(TARGET.median()).astype(int)
    groups = {"group": [40], "eval_group": [[40]]} if kind == "XGBRanker" else {}
    model = getattr(xgboost, kind)(early_stopping_rounds=10, n_jobs=1)
    held_out = [(NUMBERS[40:], labels[40:])]
    model.fit(NUMBERS[:40], labels[:40], eval_set=held_out, verbose=False, **groups)
    model.save_model(tmp_path / "model.json")

    server = Server(tmp_path / "model.json", "xgboost")
    assert_close(server.predict(objects(NUMBERS)), model.predict(NUMBERS))
    if kind == "XGBClassifier":
        assert_close(server.infer(NUMBERS, "predict"), model.predict(NUMBERS))
        assert_close(server.infer(NUMBERS, "predict_proba"), model.predict_proba(NUMBERS))

    all_trees = model.get_booster().predict(xgboost.DMatrix(NUMBERS))
    server = Server(tmp_path / "model.json", "xgboost", "kserve")
    assert_close(server.predict(objects(NUMBERS)), all_trees)


def test_only_the_models_own_version_is_answered(serve, tmp_path):
    server = serve(Ridge().fit(NUMBERS, TARGET))
    body = {"inputs": [{"name": "x", "datatype": "FP64", "shape": [1, 2], "data": [1, 2]}]}
    assert server.post("/v2/models/m/versions/1/infer", body)[0] == 200
    assert server.post("/v2/models/m/versions/99/infer", body)[0] == 404

    assert version_of(tmp_path / "model.pkl") == "1"
    assert version_of(tmp_path / "0003" / "model.onnx") == "3"
    (tmp_path / "model-settings.json").write_text('{"parameters": {"version": "v0.1.0"}}')
    assert version_of(tmp_path / "model.pkl") == "v0.1.0"


def test_text_for_a_boolean_is_refused_with_the_values_to_send():
    with pytest.raises(RequestError, match="input b must be true or false"):
        to_array("b", ["false"], np.dtype(bool))
