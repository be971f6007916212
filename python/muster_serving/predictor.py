"""Loads and serves a user's Python file."""

from __future__ import annotations

import argparse
import ast
import importlib.util
import math
import os
import signal
import sys
import threading
import traceback
from pathlib import Path
from types import ModuleType
from typing import NoReturn

from . import plain_predictor
from .api import Api
from .listener import listen
from .plain_predictor import NotAPredictor
from .user_code import MainThreadRunner, Source, exit_with, load_limit

_DEFAULT_FILE = "predictor.py"


def _seconds(text: str) -> float:
    seconds = float(text)
    if not (math.isfinite(seconds) and 0 < seconds <= 1e6):
        raise argparse.ArgumentTypeError("give a number of seconds between 0 and 1000000")
    return seconds


def _parse(options: argparse.Namespace, arguments: list[str]) -> list[str]:
    """Adds to `options`, and returns the arguments that are the file's own."""
    parser = argparse.ArgumentParser("muster_serving", allow_abbrev=False, add_help=False)
    parser.add_argument("--predictor", type=Path)
    parser.add_argument("--load_timeout", type=_seconds, default=300)
    parser.add_argument("--predict_timeout", type=_seconds, default=60)
    parser.add_argument("--address_name", help="the last part of the model's address")
    parser.add_argument("--model_is_folder", action="store_true")
    # The agent has acted on these.
    parser.add_argument("--environment_image")
    parser.add_argument("--keep_mount")
    return parser.parse_known_args(arguments, options)[1]


def _locate(options: argparse.Namespace) -> tuple[Path, Path]:
    """Returns the user's file, and the path that it loads."""
    model: Path = options.model_dir.absolute()
    # A node keeps a file that it has fetched or copied in a folder of its own.
    entries = list(model.iterdir()) if model.is_dir() else []
    if [entry.name for entry in entries] == [options.address_name] and entries[0].is_file():
        model = entries[0]
    elif options.model_is_folder and model.is_file():
        model = model.parent

    if options.predictor and options.predictor.is_file():
        file = options.predictor.absolute()
    elif model.is_dir():
        file = model / (options.predictor or _DEFAULT_FILE)
    else:
        file = options.predictor or model
    if not file.is_file() or file.suffix != ".py":
        exit_with(
            f"{options.predictor or file.name} is not a Python file that exists; put "
            f"{_DEFAULT_FILE} into the model's folder, or name a file with the argument --predictor"
        )
    is_own_model = model.is_file() and model.samefile(file)
    return file, file.parent if is_own_model else model


def serve(options: argparse.Namespace, arguments: list[str]) -> NoReturn:
    own_arguments = _parse(options, arguments)
    file, model_path = _locate(options)
    source = Source(file)
    sys.argv = [str(file), *own_arguments]
    sys.path.insert(0, str(file.parent))
    os.environ.setdefault("MODEL_DIR", str(model_path))
    # Whatever the code prints should be in the log when it hangs or is killed.
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]

    try:
        with load_limit(source, options.load_timeout):
            api = _load(source, model_path, options)
    except NotAPredictor as error:
        exit_with(f"cannot serve {file.name}: {error}")
    except BaseException as error:
        traceback.print_exc()
        exit_with(_explain(source, error))

    chosen = {"file": file.name, "format": "python", **api.model.chosen}
    if model_path != file.parent:
        chosen["model"] = options.address_name or model_path.name
    api.model.chosen = chosen

    runner = MainThreadRunner(source, options.predict_timeout)
    loop = listen(api, options.http_port, runner)
    # The gateway has no request open when the replica is stopped.
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    runner.work(loop)


def _explain(source: Source, error: BaseException) -> str:
    text = f"cannot load {source.file.name}: {source.describe(error)}"
    if isinstance(error, ModuleNotFoundError):
        text += (
            "; install its package in your environment, or add it with `muster serve --packages` "
            "or muster.dev/packages"
        )
    return text


def _load(source: Source, model_path: Path, options: argparse.Namespace) -> Api:
    tree = ast.parse(source.file.read_bytes(), str(source.file))
    if _starts_kserve(tree):
        from . import kserve_predictor

        return kserve_predictor.from_script(source, model_path, options)

    module = _import(source.file)
    if "kserve" in sys.modules and not hasattr(module, "predict"):
        from . import kserve_predictor

        if classes := kserve_predictor.model_classes(module):
            return kserve_predictor.from_class(classes, source, model_path, options)
    return plain_predictor.load(module, source, model_path, options)


def _starts_kserve(tree: ast.AST) -> bool:
    """Whether a file calls `ModelServer(...)`."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Call):
            name = getattr(node.func, "attr", None) or getattr(node.func, "id", None)
            if name == "ModelServer":
                return True
    return False


def _import(file: Path) -> ModuleType:
    """Imports a file under its own name, by which pickles and its neighbors know it."""
    name = "muster_predictor" if file.stem in sys.modules else file.stem
    spec = importlib.util.spec_from_file_location(name, file)
    assert spec and spec.loader, "the name ends in .py"
    module = sys.modules[name] = importlib.util.module_from_spec(spec)

    # A pickle that this file wrote as a script names its classes in `__main__`.
    sys.modules["__main__"] = module
    spec.loader.exec_module(module)
    return module
