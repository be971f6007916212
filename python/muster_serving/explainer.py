"""Alibi's AnchorTabular, which explains a prediction by asking the predictor about similar rows."""

from __future__ import annotations

import argparse
import json
from http.client import HTTPConnection, HTTPException
from typing import Any

import dill
import numpy as np

from . import json_body
from .model import Array, Model, Options, RequestError, Tensors, Values
from .table import Layout, as_matrix

_TIMEOUT_SECONDS = 600


def _settings(words: list[str]) -> dict[str, Any]:
    """Reads the entries of the explainer's `config`, which arrive as --KEY=VALUE."""
    settings = {}
    for word in words:
        key, _, text = word.removeprefix("--").partition("=")
        if word.startswith("--"):
            try:
                settings[key] = json.loads(text.lower())
            except ValueError:
                settings[key] = text
    return settings


class _AnchorTabular(Model):
    platform = "alibi"

    def __init__(self, options: argparse.Namespace) -> None:
        with options.model_dir.open("rb") as file:
            self._explainer = dill.load(file)
        if type(self._explainer).__name__ != "AnchorTabular":
            raise TypeError(f"it holds a {type(self._explainer).__name__}, not an AnchorTabular")
        self._settings = _settings(options.rest)
        self._path = f"/v1/models/{options.model_name}:predict"
        self._connection = HTTPConnection(options.predictor_host, timeout=_TIMEOUT_SECONDS)
        self._has_predictor = False

    def predict(self, values: Values, options: Options) -> Tensors:
        return {"output-0": self._ask_predictor(self._table(values))}

    def explain(self, values: Values) -> Any:
        table = self._table(values)
        if len(table) != 1:
            raise RequestError("an explanation is for one instance at a time")
        # The previous connection may have been closed for being idle.
        self._connection.close()
        try:
            if not self._has_predictor:
                # This calls the predictor, which need not be ready when the explainer starts.
                self._explainer.reset_predictor(self._ask_predictor)
                self._has_predictor = True
            explanation = self._explainer.explain(table[0], **self._settings)
        except Exception as error:
            # Alibi wraps the predictor's errors in its own.
            raise error.__cause__ or error from None
        return json.loads(explanation.to_json())

    def _table(self, values: Values) -> Array:
        names = list(self._explainer.feature_names)
        layout = Layout() if self._explainer.ohe else Layout(names, len(names))
        return as_matrix(layout.read(values).columns)

    def _ask_predictor(self, rows: Array) -> Array:
        try:
            body = json_body.dump({"instances": rows})
            self._connection.request("POST", self._path, body, {"Content-Type": "application/json"})
            response = self._connection.getresponse()
            answer = response.read()
        except (OSError, HTTPException) as error:
            self._connection.close()
            raise RequestError(f"the predictor cannot be reached: {error}", 503) from None
        if response.status != 200:
            text = f"the predictor answered {response.status}: {answer.decode(errors='replace')}"
            raise RequestError(text, 400 if response.status == 400 else 503)
        return np.array(json_body.parse(answer)["predictions"])


load = _AnchorTabular
