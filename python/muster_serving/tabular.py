"""Loads the models of scikit-learn, XGBoost and LightGBM, which take a table."""

from __future__ import annotations

import argparse
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

from .categories import Categories, of_lightgbm, of_xgboost
from .estimator import OUTPUT, Estimator
from .estimator_schema import given_names, is_instance
from .model import Array, Model, Options, Spec, Tensors, Values
from .table import Layout


def load(options: argparse.Namespace) -> Model:
    loaders = {"sklearn": _load_pickle, "xgboost": _load_xgboost, "lightgbm": _load_lightgbm}
    return loaders[options.format](options.model_dir, options.results == "kserve")


class _Booster(Model):
    takes_partial_rows = True

    def __init__(
        self, platform: str, layout: Layout, categories: Categories, predict: Callable[[Array], Any]
    ) -> None:
        self.platform = platform
        self.inputs = [Spec("input-0", np.dtype("f8"), (-1, layout.width or -1))]
        self.outputs = [Spec(OUTPUT, np.dtype("f4" if platform == "xgboost" else "f8"), None)]
        self.chosen = {"class": "Booster"}
        self.warnings = categories.warnings()
        self._layout, self._categories, self._predict = layout, categories, predict

    def predict(self, values: Values, options: Options) -> Tensors:
        result = np.asarray(self._predict(self._categories.read(self._layout, values)))
        return {"predict" if "predict" in options.outputs else OUTPUT: result}

    def example(self) -> Any:
        if not (self._layout.names and self._categories.columns):
            return super().example()
        row: dict[str, Any] = dict.fromkeys(self._layout.names, 0)
        for column in self._categories.columns.values():
            row[column.name] = next(iter(column.categories), None)
        return [row]


def _load_pickle(path: Path, follows_kserve: bool) -> Model:
    import joblib

    model = joblib.load(path)
    if is_instance(model, "xgboost", "Booster"):
        return _xgboost_model(model, follows_kserve)
    if is_instance(model, "lightgbm", "Booster"):
        return _lightgbm_model(model, follows_kserve)
    return Estimator(model, follows_kserve)


def _load_xgboost(path: Path, follows_kserve: bool) -> Model:
    import xgboost

    # From a file, the format would be guessed from the name.
    content = bytearray(path.read_bytes())
    booster = xgboost.Booster(model_file=content)
    saved = booster.attr("scikit_learn")
    # KServe's server uses the bare booster, whichever class has saved it.
    if saved is None or follows_kserve:
        return _xgboost_model(booster, follows_kserve)

    estimator = _xgboost_class(json.loads(saved))()
    estimator.load_model(content)
    model = Estimator(estimator, follows_kserve)
    model.platform = "xgboost"
    return model


def _xgboost_class(saved: dict[str, Any]) -> Any:
    import xgboost

    # Early versions record the name of the class instead of its kind.
    kind = str(saved.get("_estimator_type") or saved.get("type")).lower()
    if kind.endswith("classifier"):
        return xgboost.XGBClassifier
    return xgboost.XGBRanker if kind.endswith("ranker") else xgboost.XGBRegressor


def _xgboost_model(booster: Any, follows_kserve: bool) -> Model:
    import xgboost

    def predict(table: Array) -> Any:
        return booster.predict(xgboost.DMatrix(table), validate_features=False)

    names = booster.feature_names or ()
    layout = Layout(names, booster.num_features(), follows_kserve=follows_kserve)
    return _Booster("xgboost", layout, of_xgboost(booster), predict)


def _load_lightgbm(path: Path, follows_kserve: bool) -> Model:
    import lightgbm

    booster = lightgbm.Booster(model_str=path.read_text(encoding="utf-8"))
    return _lightgbm_model(booster, follows_kserve)


def _lightgbm_model(booster: Any, follows_kserve: bool) -> Model:
    names = given_names(booster.feature_name())
    layout = Layout(names, booster.num_feature(), follows_kserve=follows_kserve)
    return _Booster("lightgbm", layout, of_lightgbm(booster), booster.predict)
