"""make_models.py FOLDER KIND...: saves models that take four numbers and tell small from large.

Each answers with less than 0.5 for a row of zeros, and with more for a row of nines.
"""

import sys
from pathlib import Path

import numpy as np

ROWS = np.random.default_rng(0).uniform(0, 9, (200, 4))
LABELS = (ROWS.mean(axis=1) > 4.5).astype(int)


def fit():
    from sklearn.linear_model import LogisticRegression

    return LogisticRegression().fit(ROWS, LABELS)


def sklearn(folder):
    import joblib

    joblib.dump(fit(), folder / "model.joblib", compress=3)


def pipeline(folder):
    import joblib
    import pandas
    from sklearn.compose import make_column_transformer
    from sklearn.linear_model import LogisticRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder

    table = pandas.DataFrame({"size": ROWS.mean(axis=1), "color": ["red", "blue"] * 100})
    encoder = make_column_transformer((OneHotEncoder(), ["color"]), remainder="passthrough")
    model = make_pipeline(encoder, LogisticRegression()).fit(table, LABELS)
    joblib.dump(model, folder / "model.pkl")


def xgboost(folder):
    import xgboost

    data = xgboost.DMatrix(ROWS, LABELS)
    xgboost.train({"objective": "binary:logistic"}, data).save_model(folder / "model.ubj")


def lightgbm(folder):
    import lightgbm

    settings = {"objective": "binary", "verbose": -1}
    lightgbm.train(settings, lightgbm.Dataset(ROWS, LABELS)).save_model(folder / "model.bst")


def onnx(folder):
    import onnx.parser

    text = """<ir_version: 8, opset_import: ["": 17]>
    mean (float[N, 4] x) => (float[N] y) { y = ReduceMean <axes = [1], keepdims = 0> (x) }"""
    onnx.save(onnx.parser.parse_model(text), folder / "model.onnx")


def tensorflow(folder):
    import tensorflow as tf

    module = tf.Module()
    module.weights = tf.Variable(tf.ones([4, 1]))
    signature = [tf.TensorSpec([None, 4], name="x")]
    module.call = tf.function(lambda x: {"y": x @ module.weights}, input_signature=signature)
    tf.saved_model.save(module, str(folder / "1"), signatures=module.call)


def linear():
    import torch

    model = torch.nn.Linear(4, 1, bias=False)
    torch.nn.init.ones_(model.weight)
    return model


def exported(folder):
    import torch

    shapes = [{0: torch.export.Dim("batch")}]
    program = torch.export.export(linear(), (torch.ones(2, 4),), dynamic_shapes=shapes)
    torch.export.save(program, folder / "model.pt2")


def torchscript(folder):
    import torch.jit._trace

    torch.jit._trace.trace(linear(), torch.ones(2, 4)).save(str(folder / "model.pt"))


def mlflow(folder):
    import mlflow.sklearn
    import sklearn

    requirements = [f"mlflow=={mlflow.__version__}", f"scikit-learn=={sklearn.__version__}"]
    signature = mlflow.models.infer_signature(ROWS, LABELS)
    mlflow.sklearn.save_model(fit(), folder, signature=signature, pip_requirements=requirements)


def alibi(folder):
    import dill
    from alibi.explainers import AnchorTabular

    explainer = AnchorTabular(fit().predict, list("abcd")).fit(ROWS)
    explainer.predictor = None
    (folder / "explainer.dill").write_bytes(dill.dumps(explainer))


for kind in sys.argv[2:]:
    target = Path(sys.argv[1], kind)
    target.mkdir(parents=True, exist_ok=True)
    globals()[kind](target)
