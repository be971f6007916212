"""A fast path for a pipeline that starts with a ColumnTransformer.

For a few rows, most of the time goes into building a DataFrame, cutting it up and checking the
pieces. The fitted transformers give the same numbers for arrays.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from .model import Array

_ARRAY_STEPS = {
    "Pipeline",
    "SimpleImputer",
    "StandardScaler",
    "MinMaxScaler",
    "MaxAbsScaler",
    "RobustScaler",
    "OneHotEncoder",
    "OrdinalEncoder",
    "TargetEncoder",
    "CountVectorizer",
    "TfidfVectorizer",
    "FunctionTransformer",
}
"""The tests compare these with a DataFrame. Any other step gets one."""


class Shortcut:
    def __init__(self, pipeline: Any, names: Sequence[str]) -> None:
        self._first = pipeline.steps[0][1]
        self.rest = pipeline[1:]
        """The steps that take the result of `transform`."""

        self._parts = []
        for step, transformer, selection in self._first.transformers_:
            columns = [names[index] for index in self._first._transformer_to_input_indices[step]]
            if transformer != "drop" and columns:
                self._parts.append((transformer, columns, isinstance(selection, (str, int))))

    @staticmethod
    def fits(model: Any, estimators: Sequence[Any]) -> bool:
        """Whether none of the model's estimators passes on DataFrames or selects from them."""
        if type(model).__name__ != "Pipeline" or len(model.steps) < 2:
            return False
        first = model.steps[0][1]
        selecting = [part for part in estimators if hasattr(part, "transformers_")]
        return (
            selecting == [first]
            and all(_takes_arrays(part) for _, part, _ in first.transformers_)
            and hasattr(first, "_transformer_to_input_indices")
            and not first.transformer_weights
            and not any(map(_returns_frames, estimators))
            and not hasattr(model.steps[1][1], "feature_names_in_")
        )

    def transform(self, column: Callable[[str], Array]) -> Any:
        blocks: list[Any] = []
        for transformer, names, is_vector in self._parts:
            # A DataFrame is laid out by columns, and the layout decides the order of sums.
            block = column(names[0]) if is_vector else np.stack(list(map(column, names))).T
            blocks.append(block if transformer == "passthrough" else transformer.transform(block))

        if not self._first.sparse_output_:
            return np.hstack([part.toarray() if _is_sparse(part) else part for part in blocks])
        numbers = [part.astype(np.float64) if part.dtype == object else part for part in blocks]
        return sys.modules["scipy.sparse"].hstack(numbers).tocsr()


def _takes_arrays(step: Any) -> bool:
    if step is None or isinstance(step, str):
        return True
    return (
        type(step).__name__ in _ARRAY_STEPS
        and getattr(step, "func", None) in (None, np.log, np.log1p, np.sqrt)
        and all(_takes_arrays(inner) for _, inner in getattr(step, "steps", ()))
    )


def _is_sparse(block: Any) -> bool:
    return hasattr(block, "toarray")


def _returns_frames(estimator: Any) -> bool:
    settings = getattr(estimator, "_sklearn_output_config", {})
    return settings.get("transform") not in (None, "default")
