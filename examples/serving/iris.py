"""Trains a classifier, and saves it for `muster serve`.

muster run --image python --packages scikit-learn -- python iris.py
muster serve iris.joblib
"""

import joblib
from sklearn.datasets import load_iris
from sklearn.linear_model import LogisticRegression

features, species = load_iris(return_X_y=True)
model = LogisticRegression(max_iter=1000).fit(features, species)
joblib.dump(model, "iris.joblib")
print(f"saved iris.joblib, accuracy {model.score(features, species):.2f}")
