"""Trains a pipeline on a mixed table, and prints a request with the library's answer to it."""

import json

import joblib
import pandas as pd
from sklearn.compose import make_column_transformer
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder
from sklearn.tree import DecisionTreeClassifier

rows = [
    {"postcode": postcode, "account": 2**60 + number}
    for postcode in (None, "01067", "10115")
    for number in range(2)
]
table = pd.DataFrame(rows)
columns = make_column_transformer((OneHotEncoder(), ["account", "postcode"]))
model = make_pipeline(columns, DecisionTreeClassifier()).fit(table, range(len(rows)))
joblib.dump(model, "model.joblib")

request = {"instances": [{"extra": 1, **row} for row in rows]}
print(json.dumps({"request": request, "answer": {"predictions": model.predict(table).tolist()}}))
