"""What the server needs to know about a model, and the checks of its inputs."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

Array = np.ndarray[Any, Any]
Tensors = dict[str, Array]
Values = dict[str, Any]
"""Arrays or nested lists by name. An input without a name has the empty one."""

_MAX_MESSAGE_CHARS = 500


class Objects(dict[str, Any]):
    """Inputs that were given as JSON objects, whose keys have no order."""

    rows: Sequence[dict[str, Any]] = ()
    """The objects, if there was one for each instance. The inputs are the keys that all have."""

    def names(self) -> list[str]:
        """Returns the keys that any instance has."""
        return list({**self, **{name: None for row in self.rows for name in row}})


class RequestError(Exception):
    """A request that is not answered, with the HTTP status that says why."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status
        self.message = message[:_MAX_MESSAGE_CHARS]


class Spec(NamedTuple):
    """An input or output. In a shape, -1 stands for any size."""

    name: str
    dtype: np.dtype[Any]
    shape: tuple[int, ...] | None


class Options(NamedTuple):
    """What a request says besides its inputs."""

    outputs: Sequence[str] = ()
    signature: str | None = None
    parameters: Mapping[str, Any] = {}
    is_v1: bool = False
    """Whether an output may hold any JSON, and not only a tensor."""
    has_instances: bool = False
    """Whether the rows are V1's `instances`, which a batcher may have joined."""
    is_split: bool = False
    """Whether the rows are MLflow's `dataframe_split`, which is a table even without names."""


class Model:
    platform = ""
    inputs: Sequence[Spec] = ()
    outputs: Sequence[Spec] = ()
    version = "1"
    chosen: Mapping[str, str] = {}
    """What the server has decided about the model. `muster serve` prints it."""
    warnings: Sequence[str] = ()
    """How its answers may surprise the user. The log and `muster serve` show them."""
    routes: Mapping[str, Callable[[dict[str, Any]], Any]] = {}
    """Further paths, which take and return JSON. They are also served below /openai."""
    side_outputs: Sequence[str] = ()
    """The outputs that V1 returns beside the predictions, as tensors."""
    takes_partial_rows = False
    """Whether the instances of one request may have different keys."""

    def predict(self, values: Values, options: Options) -> Tensors:
        raise NotImplementedError

    def explain(self, values: Values) -> Any:
        raise RequestError("this service has no explainer", 404)

    def example(self) -> Any:
        """Returns `instances` that the model accepts."""
        blanks = {spec.name: _blank(spec) for spec in self.inputs}
        if len(blanks) > 1:
            count = min(len(blank) for blank in blanks.values())
            return [{name: blank[row] for name, blank in blanks.items()} for row in range(count)]
        return next(iter(blanks.values()), [[0]])


def _blank(spec: Spec) -> Any:
    shape = [abs(size) for size in spec.shape or (1,)]
    return np.full(shape, "text" if spec.dtype.kind == "O" else 0).tolist()


def summary(error: BaseException) -> str:
    """Returns the message of a library's error without the tracebacks that some put into it."""
    lines = [line.strip() for line in str(error).splitlines() if line.strip()]
    if isinstance(error, KeyError):
        return f"{error} is missing or unknown"
    if not lines:
        return type(error).__name__
    return lines[-1] if "Traceback" in str(error) or "Detected at" in str(error) else lines[0]


def to_array(name: str, value: Any, dtype: np.dtype[Any]) -> Array:
    """Converts without losing more than the precision of floats."""
    what = f"input {name}" if name else "the input"
    try:
        with np.errstate(over="ignore", invalid="ignore"):
            array = np.asarray(value, dtype=dtype)
        if dtype.kind in "iub" and array is not value:
            is_exact = np.array_equal(array, np.asarray(value, dtype=np.float64))
        else:
            is_exact = dtype.kind != "O" or all(
                isinstance(item, (str, bytes)) for item in array.flat
            )
    except (ValueError, TypeError, OverflowError):
        is_exact = False
    if not is_exact:
        kind = {"O": "text", "b": "true or false"}.get(dtype.kind, f"numbers of the type {dtype}")
        raise RequestError(f"{what} must be {kind}, in lists of equal length")
    if array.size == 0:
        raise RequestError(f"{what} is empty")
    return array


def match_names(values: Values, names: Sequence[str]) -> list[Any]:
    """Orders the values like `names`. The only input of a model may have any name."""
    if len(names) == 1 == len(values):
        return list(values.values())
    if set(values) != set(names):
        given = ", ".join(sorted(values)) or "one without a name"
        raise RequestError(f"the model has the inputs {', '.join(names)}, but got {given}")
    return [values[name] for name in names]


def conform(values: Values, specs: Sequence[Spec]) -> Tensors:
    """Checks the names and shapes of a request's inputs, and gives them the model's types."""
    tensors = {}
    for spec, value in zip(specs, match_names(values, [spec.name for spec in specs])):
        array = tensors[spec.name] = to_array(spec.name, value, spec.dtype)
        if spec.shape is not None and (
            array.ndim != len(spec.shape)
            or any(wanted not in (-1, size) for wanted, size in zip(spec.shape, array.shape))
        ):
            raise RequestError(
                f"input {spec.name} has the shape {list(array.shape)}, "
                f"but the model needs {list(spec.shape)}"
            )
    return tensors


def object_array(rows: Sequence[Any]) -> Array:
    """Returns one dimension, even if the rows are lists."""
    array = np.empty(len(rows), dtype=object)
    for index, row in enumerate(rows):
        array[index] = row
    return array


def as_text(array: Array) -> Array:
    """Decodes the bytes among the objects of an array."""
    items = [item.decode() if isinstance(item, bytes) else item for item in array.flat]
    return np.array(items, dtype=object).reshape(array.shape)
