"""Saves a pipeline that calls `scale` of features.py. Both are in the folder that is given."""

import importlib
import sys
from pathlib import Path

import joblib
from sklearn.linear_model import LinearRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer

folder = Path(sys.argv[1])
sys.path.insert(0, str(folder))
features = importlib.import_module("features")

model = make_pipeline(FunctionTransformer(features.scale), LinearRegression())
joblib.dump(model.fit([[0.0], [1.0]], [0.0, 1.0]), folder / "model.joblib")
