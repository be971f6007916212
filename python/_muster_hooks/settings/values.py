"""Turns settings into plain values with dotted names.

No code of the program may run here: no `repr`, no property and no resolver of OmegaConf. It could
change the program's state, or reveal a secret. A value that is not plain data is left out.
"""

from __future__ import annotations

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

MAX_DEPTH = 8
MAX_VALUES = 500
MAX_ITEMS = 50
MAX_NAME_CHARS = 200
# A longer text is left out, because the shim might not recognize a secret that is cut off.
MAX_TEXT_CHARS = 1000
# The values have to fit into one line to the shim.
MAX_BYTES = 40_000
_NOT_PLAIN = object()


def flatten(settings: Any) -> dict[str, Any]:
    values: dict[str, Any] = {}
    for name, value in _walk("", settings, MAX_DEPTH):
        if len(values) == MAX_VALUES:
            break
        values[name] = value
    return values


def within_limits(values: dict[str, Any]) -> dict[str, Any]:
    """Returns as many of the values as the shim takes."""
    import json

    kept: dict[str, Any] = {}
    size = 0
    for name, value in values.items():
        size += len(json.dumps([name, value]))
        if size > MAX_BYTES or len(kept) == MAX_VALUES:
            break
        kept[name] = value
    return kept


def fields_of(instance: Any) -> dict[str, Any]:
    """Returns the fields of a dataclass. Its other attributes are state, and not settings."""
    members = vars(instance) if hasattr(instance, "__dict__") else None
    names = type(instance).__dataclass_fields__
    if members is None:
        return {name: getattr(instance, name) for name in names if hasattr(instance, name)}
    return {name: members[name] for name in names if name in members}


def _walk(name: str, value: Any, depth: int) -> Iterator[tuple[str, Any]]:
    if _is(value, "omegaconf", "Container"):
        value = _unresolved(value)
    elif _is(value, "argparse", "Namespace") or _is(value, "types", "SimpleNamespace"):
        value = vars(value)
    elif hasattr(type(value), "__dataclass_fields__"):
        value = fields_of(value)

    if issubclass(type(value), dict):
        parts = [(_plain(key), it) for key, it in dict.items(value)]
    elif (plain := _plain(value, may_nest=2)) is not _NOT_PLAIN:
        yield name, plain
        return
    elif type(value) in (list, tuple) and len(value) <= MAX_ITEMS:
        parts = list(enumerate(value))
    else:
        return

    for key, part in parts if depth else []:
        inner = f"{name}.{key}" if name else str(key)
        # Hydra's `_target_` is a setting, but `_n_gpu` is private.
        is_private = str(key).startswith("_") and not str(key).endswith("_")
        if key is not _NOT_PLAIN and not is_private and len(inner) <= MAX_NAME_CHARS:
            yield from _walk(inner, part, depth - 1)


def _plain(value: Any, may_nest: int = 0) -> Any:
    """Returns what JSON can hold, or `_NOT_PLAIN`. Lists may have `may_nest` levels."""
    if _is(value, "enum", "Enum"):
        inner = value._value_
        value = inner if type(inner) is str else value._name_
    elif _is(value, "pathlib", "PurePath"):
        value = sys.modules["pathlib"].PurePath.__str__(value)

    kind = type(value)
    if value is None or kind is bool:
        return value
    if issubclass(kind, int):
        return int.__int__(value) if int.bit_length(value) < 64 else _NOT_PLAIN
    if issubclass(kind, float):
        text = float.__repr__(value)
        return text if text in ("nan", "inf", "-inf") else float(text)
    if issubclass(kind, str):
        text = str.encode(value, errors="replace").decode()
        return text if len(text) <= MAX_TEXT_CHARS else _NOT_PLAIN
    if kind in (list, tuple) and may_nest and len(value) <= MAX_ITEMS:
        items = [_plain(item, may_nest - 1) for item in value]
        return _NOT_PLAIN if any(item is _NOT_PLAIN for item in items) else items
    return _NOT_PLAIN


def _is(value: Any, module: str, name: str) -> bool:
    """Unlike `isinstance`, this imports nothing, and does not ask a proxy for its class."""
    kind = getattr(sys.modules.get(module), name, None)
    return isinstance(kind, type) and issubclass(type(value), kind)


def _unresolved(config: Any) -> Any:
    """Returns the data of an OmegaConf container. Only references to numbers are replaced."""
    root = sys.modules["omegaconf"].OmegaConf.to_container(config, resolve=False)
    is_root = config._get_parent() is None

    def target_of(text: Any) -> Any:
        found = text
        for _ in range(MAX_DEPTH):
            if type(found) is not str or not (found.startswith("${") and found.endswith("}")):
                break
            keys, found = found[2:-1].split("."), root
            for key in keys:
                found = found.get(key) if type(found) is dict else None
        # A text could be a secret, which only its own name shows.
        return found if type(found) in (bool, int, float) else text

    def resolved(node: Any) -> Any:
        if type(node) is dict:
            return {key: resolved(it) for key, it in node.items()}
        return [resolved(it) for it in node] if type(node) is list else target_of(node)

    return resolved(root) if is_root else root
