"""The model server's predictions for tables, compared with those of the libraries."""

import json
from argparse import Namespace

import joblib
import lightgbm
import numpy as np
import pandas as pd
import pytest
import xgboost
from sklearn.cluster import KMeans
from sklearn.compose import make_column_transformer
from sklearn.impute import SimpleImputer
from sklearn.linear_model import Ridge
from sklearn.model_selection import GridSearchCV
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler

from muster_serving import tabular, v1, v2
from muster_serving.model import Options, RequestError, Spec, conform

STORES, PLANS = [40, 10, 30, 20], ["team", "free", "pro"]
LIGHTGBM = ["lightgbm", "lightgbm-pickle", "lightgbm-booster-pickle", "lightgbm-search"]
XGBOOST = ["xgboost-json", "xgboost-ubj", "xgboost-pickle", "xgboost-booster-pickle"]


def table(stores=STORES, plans=PLANS):
    """Returns features whose categories are not in sorted order, and a target."""
    random = np.random.default_rng(0)
    store = random.integers(len(stores), size=200)
    plan = random.integers(len(plans), size=200)
    features = pd.DataFrame(
        {
            "age": random.normal(40, 10, 200).round(2),
            "store": pd.Categorical.from_codes(store, stores),
            "plan": pd.Categorical.from_codes(plan, plans),
        }
    )
    return features, features.age / 10 + store * 37 % 50 + plan * 20


def codes(features):
    return features.assign(store=features.store.cat.codes, plan=features.plan.cat.codes)


def objects(features):
    return json.loads(features.to_json(orient="records"))


def lists(features):
    return json.loads(features.to_json(orient="values"))


def v2_columns(features):
    inputs = []
    for name, column in features.items():
        is_text = name == "plan"
        tensor = {"name": name, "shape": [len(column)], "datatype": "BYTES" if is_text else "FP64"}
        inputs.append({**tensor, "data": lists(column)})
    return v2.read(json.dumps({"inputs": inputs}).encode(), None).inputs


def predict(server, request):
    """Sends V1's instances, or the inputs of a V2 request."""
    if isinstance(request, list):
        request = v1.read_inputs({"instances": request}, False)
    return server.predict(request, Options())["output-0"]


def assert_predicts(server, request, expected):
    np.testing.assert_allclose(predict(server, request), expected, rtol=1e-6)


def load(path, kind):
    return tabular.load(Namespace(format=kind, model_dir=path, results="library"))


@pytest.fixture
def pickled(tmp_path):
    def serve(model):
        joblib.dump(model, tmp_path / "model.pkl")
        return load(tmp_path / "model.pkl", "sklearn")

    return serve


@pytest.fixture
def trained(tmp_path, pickled):
    """Trains and saves a model. Returns the library's model and the server's."""

    def train(kind, features, target, **arguments):
        if kind.startswith("lightgbm"):
            model = lightgbm.LGBMRegressor(n_estimators=10, n_jobs=1, verbose=-1)
        else:
            model = xgboost.XGBRegressor(n_estimators=10, n_jobs=1, enable_categorical=True)
        if kind.endswith("search"):
            model = GridSearchCV(model, {"max_depth": [3]}, cv=2)
        model.fit(features, target, **arguments)

        if kind == "lightgbm":
            model.booster_.save_model(tmp_path / "model.txt")
            return model, load(tmp_path / "model.txt", "lightgbm")
        if kind in ("xgboost-json", "xgboost-ubj"):
            path = tmp_path / kind.replace("-", ".")
            model.save_model(path)
            return model, load(path, "xgboost")
        if kind == "lightgbm-booster-pickle":
            return model, pickled(model.booster_)
        if kind == "xgboost-booster-pickle":
            return model, pickled(model.get_booster())
        return model, pickled(model)

    return train


@pytest.mark.parametrize("kind", LIGHTGBM + XGBOOST)
def test_categories_give_the_librarys_predictions(trained, kind):
    features, target = table()
    features.loc[0, "plan"] = None
    features.loc[1, "store"] = None
    model, server = trained(kind, features, target)
    expected = model.predict(features)

    assert_predicts(server, objects(features[features.columns[::-1]]), expected)
    assert_predicts(server, lists(features), expected)
    assert_predicts(server, v2_columns(features), expected)
    for row in range(3):
        assert_predicts(server, objects(features.iloc[[row]]), expected[[row]])
    assert len(predict(server, server.example())) == 1


def test_a_pickled_classifier_returns_its_labels(pickled):
    features, target = table()
    labels = np.where(target > 50, "stays", "leaves")
    model = lightgbm.LGBMClassifier(n_estimators=10, n_jobs=1, verbose=-1).fit(features, labels)
    assert list(predict(pickled(model), objects(features))) == list(model.predict(features))


@pytest.mark.parametrize("kind", ["lightgbm", "xgboost-json"])
def test_codes_keep_their_predictions_where_they_cannot_be_categories(trained, kind):
    features, target = table()
    model, server = trained(kind, features, target)
    expected = model.predict(features)

    assert_predicts(server, lists(codes(features)), expected)
    assert_predicts(server, objects(features.assign(plan=features.plan.cat.codes)), expected)


@pytest.mark.parametrize("kind", ["lightgbm", "xgboost-json"])
@pytest.mark.parametrize("stores", [STORES, [1, 2, 3, 4], [3, 2, 1, 0]])
@pytest.mark.parametrize("plans", [PLANS, ["2", "0", "1"]])
def test_unnamed_codes_give_the_librarys_predictions_for_an_array(trained, kind, stores, plans):
    features, target = table(stores, plans)
    model, server = trained(kind, features, target)
    matrix = np.vstack([codes(features), [40, -1, -1], [40, 99, 99]])

    if kind == "lightgbm":
        expected = model.booster_.predict(matrix)
    else:
        expected = model.get_booster().predict(xgboost.DMatrix(matrix), validate_features=False)
    assert_predicts(server, matrix.tolist(), expected)


@pytest.mark.parametrize("kind", ["lightgbm", "xgboost-json"])
@pytest.mark.parametrize("stores", [STORES, [1, 2, 3, 4]])
def test_a_code_in_a_text_column_shows_that_a_named_row_holds_codes(trained, kind, stores):
    features, target = table(stores)
    model, server = trained(kind, features, target)
    for request in (objects(codes(features)), objects(features), lists(features)):
        assert_predicts(server, request, model.predict(features))


@pytest.mark.parametrize("kind", ["lightgbm", "xgboost-json"])
def test_a_named_number_that_may_be_a_code_or_unseen_is_refused(trained, kind, monkeypatch):
    features, target = table(plans=[7, 8, 9])
    model, server = trained(kind, features, target)
    expected = model.predict(features)

    assert_predicts(server, objects(features), expected)
    with pytest.raises(RequestError, match="category of store.*MODEL_CATEGORIES=codes"):
        predict(server, objects(codes(features)))

    monkeypatch.setenv("MODEL_CATEGORIES", "codes")
    assert_predicts(trained(kind, features, target)[1], objects(codes(features)), expected)


@pytest.mark.parametrize("kind", ["lightgbm", "xgboost-json"])
def test_unnamed_categories_that_overlap_their_codes_need_the_variable(trained, kind, monkeypatch):
    features, target = table(stores=[1, 2, 3, 4], plans=[1, 2, 3])
    model, server = trained(kind, features, target)
    expected = model.predict(features)

    assert_predicts(server, objects(features), expected)
    with pytest.raises(RequestError, match="category of store.*MODEL_CATEGORIES=codes"):
        predict(server, lists(features))

    monkeypatch.setenv("MODEL_CATEGORIES", json.dumps({"store": [1, 2, 3, 4]}))
    assert_predicts(trained(kind, features, target)[1], lists(features), expected)


@pytest.mark.parametrize("kind", ["lightgbm", "xgboost-json"])
def test_a_null_for_text_does_not_turn_the_rows_other_categories_into_codes(trained, kind):
    server = trained(kind, *table(stores=[1, 2, 3, 4]))[1]
    with pytest.raises(RequestError, match="2 may be a category of store"):
        predict(server, [[40.0, 2, None]])


def test_an_unseen_category_is_missing_for_lightgbm_and_refused_for_xgboost(trained):
    features, target = table()
    unseen = pd.DataFrame({"age": [40.0], "store": [2], "plan": ["gold"]})
    model, server = trained("lightgbm", features, target)
    expected = model.predict(unseen.astype({"store": "category", "plan": "category"}))
    assert_predicts(server, objects(unseen), expected)

    with pytest.raises(RequestError, match="is not a category of store"):
        predict(trained("xgboost-json", features, target)[1], objects(unseen))


def test_a_number_for_a_text_category_is_refused(trained):
    server = trained("lightgbm", *table(plans=["10115", "20095", "1"]))[1]
    for number in (10115, 1):
        with pytest.raises(RequestError, match="the categories of plan are text"):
            predict(server, [{"age": 40, "store": 10, "plan": number}])


def test_lightgbm_finds_the_column_of_ordered_categories_or_asks_for_it(trained, monkeypatch):
    features, target = table()
    features["store"] = features.store.cat.as_ordered()
    model, server = trained("lightgbm", features, target)
    assert_predicts(server, objects(features), model.predict(features))

    # The codes of `store` cannot be told from this column.
    features.insert(0, "children", np.arange(len(features)) % 4)
    model, server = trained("lightgbm", features, target)
    with pytest.raises(RequestError, match="which columns.*set the variable MODEL_CATEGORIES"):
        predict(server, objects(features))
    assert_predicts(server, lists(codes(features)), model.predict(features))

    monkeypatch.setenv("MODEL_CATEGORIES", json.dumps({"store": STORES, "plan": PLANS}))
    server = trained("lightgbm", features, target)[1]
    assert_predicts(server, objects(features), model.predict(features))


def test_an_xgboost_file_without_categories_takes_codes_or_the_variable(
    trained, tmp_path, monkeypatch
):
    features, target = table()
    model = trained("xgboost-json", features, target)[0]
    # This is what XGBoost wrote before version 3.1.
    path = tmp_path / "xgboost.json"
    saved = json.loads(path.read_text())
    del saved["learner"]["gradient_booster"]["model"]["cats"]
    path.write_text(json.dumps(saved))

    for request in (objects, lists):
        assert_predicts(load(path, "xgboost"), request(codes(features)), model.predict(features))
    with pytest.raises(RequestError, match="categories of store, plan.*MODEL_CATEGORIES"):
        predict(load(path, "xgboost"), objects(features))

    for value, problem in [
        ('{"store": [10]}', "must also list the categories of plan"),
        ('{"shop": [10]}', "names shop, but the model has age, store, plan"),
        ("store=10", "is not valid"),
    ]:
        monkeypatch.setenv("MODEL_CATEGORIES", value)
        with pytest.raises(ValueError, match=problem):
            load(path, "xgboost")

    monkeypatch.setenv("MODEL_CATEGORIES", json.dumps({"store": STORES, "plan": PLANS}))
    assert_predicts(load(path, "xgboost"), objects(features), model.predict(features))


def test_text_that_xgboost_has_cut_short_is_not_used(trained, monkeypatch):
    plans = ["öl", "gas", "holz"]
    features, target = table(plans=plans)
    model, server = trained("xgboost-json", features, target)
    with pytest.raises(RequestError, match="categories of plan.*not ASCII"):
        predict(server, objects(features))

    monkeypatch.setenv("MODEL_CATEGORIES", json.dumps({"plan": plans}))
    server = trained("xgboost-json", features, target)[1]
    assert_predicts(server, objects(features), model.predict(features))


@pytest.mark.parametrize("kind", LIGHTGBM + XGBOOST)
def test_a_model_without_categories_takes_numbers_as_they_are(trained, kind):
    features, target = table()
    features = codes(features).astype(float)
    features.loc[0, "age"] = None
    model, server = trained(kind, features, target)
    for request in (objects, lists):
        assert_predicts(server, request(features), model.predict(features))


def test_xgboost_that_was_trained_on_codes_takes_codes(pickled):
    features, target = table()
    matrix = codes(features).to_numpy()
    model = xgboost.XGBRegressor(
        n_estimators=10, n_jobs=1, enable_categorical=True, feature_types=["q", "c", "c"]
    )
    model.fit(matrix, target)
    assert_predicts(pickled(model), matrix.tolist(), model.predict(matrix))


@pytest.mark.parametrize("plans", [PLANS, ["10115", "20095", "80331"]])
@pytest.mark.parametrize("has_names", [True, False])
@pytest.mark.parametrize("encoding", ["imputed", "nan-category", "none-category"])
def test_a_rows_result_does_not_depend_on_nulls_in_other_rows(pickled, plans, has_names, encoding):
    features, target = table(plans=plans)
    features = features.astype({"store": int, "plan": object})
    features.loc[[0, 2], "plan"] = None if encoding == "none-category" else np.nan
    features.loc[[1, 2], "age"] = np.nan
    text = [SimpleImputer(strategy="most_frequent")] if encoding == "imputed" else []
    columns = make_column_transformer(
        (make_pipeline(SimpleImputer(), StandardScaler()), [0]),
        (make_pipeline(*text, OneHotEncoder(handle_unknown="ignore")), [2]),
    )
    given = features if has_names else features.to_numpy()
    model = make_pipeline(columns, Ridge()).fit(given, target)
    server, expected = pickled(model), model.predict(given)

    for rows in ([0], [1], [2], [3], [0, 2], [0, 1, 2, 3], [3, 2, 1, 0]):
        for request in (objects, lists, v2_columns) if has_names else (lists, v2_columns):
            assert_predicts(server, request(features.iloc[rows]), expected[rows])


@pytest.mark.parametrize("datatype", ["INT64", "UINT8", "BOOL"])
@pytest.mark.parametrize("data", [[1, None], [[1], [None]]])
def test_a_null_among_integers_is_refused_with_the_datatype_to_use(datatype, data):
    def read(datatype):
        tensor = {"name": "store", "shape": [2, 1], "datatype": datatype, "data": data}
        return v2.read(json.dumps({"inputs": [tensor]}).encode(), None).inputs["store"]

    with pytest.raises(RequestError, match=f"input store has a null.* {datatype} .* as FP64"):
        read(datatype)
    np.testing.assert_array_equal(read("FP64"), [[1], [np.nan]])


def test_a_model_of_text_still_refuses_null():
    values = v2_columns(pd.DataFrame({"plan": ["free", None]}))
    with pytest.raises(RequestError, match="must be text"):
        conform(values, [Spec("plan", np.dtype(object), None)])


@pytest.mark.parametrize("kind", ["lightgbm", "xgboost-pickle"])
def test_a_model_warns_only_if_its_unnamed_rows_have_two_readings(trained, kind, monkeypatch):
    def warnings(stores, plans):
        return trained(kind, *table(stores, plans))[1].warnings

    [warning] = warnings([1, 2, 3], [0, 1])
    assert "the values of store are read as codes" in warning
    assert not warnings(STORES, [0, 1])
    assert not warnings([1, 2, 3], PLANS)
    for value in ("codes", '{"store": [1, 2, 3]}'):
        monkeypatch.setenv("MODEL_CATEGORIES", value)
        assert not warnings([1, 2, 3], [0, 1])


@pytest.mark.parametrize("dtype", ["float32", "float64"])
def test_k_means_gets_the_floats_that_it_was_fitted_with(pickled, dtype):
    points = pd.DataFrame(np.random.default_rng(0).random((30, 2), dtype), columns=["x", "y"])
    by_name = make_column_transformer((StandardScaler(), ["x", "y"]))
    for model in (
        KMeans(3),
        *(make_pipeline(step, KMeans(3)) for step in (StandardScaler(), by_name)),
    ):
        server = pickled(model.fit(points))
        assert_predicts(server, lists(points), model.predict(points))
        assert_predicts(server, objects(points), model.predict(points))


def test_a_model_without_probabilities_warns_of_the_variable(pickled, monkeypatch):
    monkeypatch.setenv("PREDICT_PROBA", "true")
    [warning] = pickled(Ridge().fit([[0], [1]], [0, 1])).warnings
    assert "PREDICT_PROBA has no effect" in warning
