"""`python -m muster_serving`. The options have the names that KServe's servers use."""

from __future__ import annotations

import argparse
import importlib
import os
import sys
import traceback
from pathlib import Path
from typing import Any

from .api import Api
from .arguments import warn_of_ignored
from .listener import serve
from .model import summary
from .model_version import version_of

# The module that loads each format, and the package whose version matters.
_FORMATS = {
    "sklearn": ("tabular", "sklearn"),
    "xgboost": ("tabular", "xgboost"),
    "lightgbm": ("tabular", "lightgbm"),
    "onnx": ("onnx_model", "onnxruntime"),
    "tensorflow": ("tensorflow_model", "tensorflow"),
    "pytorch": ("torch_model", "torch"),
    "mlflow": ("mlflow_model", "mlflow"),
    "huggingface": ("transformers_model", "transformers"),
    "alibi": ("explainer", "alibi"),
}
_LANGUAGE_SERVERS = ("transformers", "vllm")
_VARIABLES = {
    "DO_NOT_TRACK": "1",
    "HF_HUB_DISABLE_PROGRESS_BARS": "1",
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "HF_HUB_OFFLINE": "1",
    "MLFLOW_DISABLE_TELEMETRY": "true",
    "ORT_DISABLE_TELEMETRY": "1",
    "VLLM_NO_USAGE_STATS": "1",
}


def _parse() -> tuple[argparse.Namespace, list[str]]:
    parser = argparse.ArgumentParser("muster_serving", allow_abbrev=False)
    # The agent appends the format that it has found, so earlier values may be anything.
    parser.add_argument("--format", required=True)
    parser.add_argument("--model_name", required=True)
    parser.add_argument("--model_dir", type=Path, required=True)
    parser.add_argument("--http_port", type=int, default=8080)
    parser.add_argument("--max_body_bytes", type=int, default=64 << 20)
    parser.add_argument("--saved_with", help="the version of the library that saved the model")
    parser.add_argument(
        "--results",
        choices=["kserve", "library"],
        default=os.environ.get("MUSTER_MODEL_RESULTS", "kserve"),
        help="whose result to give where KServe's server and the model's library differ",
    )
    parser.add_argument("--predictor_host")
    parser.add_argument("--base_model_dir", type=Path, help="the model that an adapter needs")
    # The agent and the controller have acted on these.
    parser.add_argument("--backend")
    parser.add_argument("--model_id")
    parser.add_argument("--model_revision")
    options, rest = parser.parse_known_args()
    if options.format not in (*_FORMATS, *_LANGUAGE_SERVERS, "python"):
        parser.error(f"unknown format {options.format}")
    return options, rest


def main() -> None:
    options, rest = _parse()
    # Importing code from the model's folder must not change that folder.
    sys.dont_write_bytecode = True
    if options.format == "python":
        # A user's code may fetch its model itself.
        del _VARIABLES["HF_HUB_OFFLINE"]
    for name, value in _VARIABLES.items():
        os.environ.setdefault(name, value)
    options.chosen = {"format": options.format, "results": options.results}
    # The name of a folder in the node's cache says nothing about the model.
    if not options.model_dir.match("entries/*/files"):
        options.chosen["file"] = options.model_dir.name
    if options.format in _LANGUAGE_SERVERS:
        from . import language

        return language.serve(options, rest)

    if options.format == "python":
        from . import predictor

        predictor.serve(options, rest)

    # A pickle may name modules that lie beside it. They must not hide installed ones.
    # Other formats hold no code, and a library's optional import must not run their files.
    if options.format in ("sklearn", "alibi"):
        sys.path.append(str(options.model_dir.parent))

    module, library = _FORMATS[options.format]
    try:
        model = _load(module, options, rest)
    except Exception as error:
        traceback.print_exc()
        sys.exit(_explain(error, options, library))

    model.chosen = {**options.chosen, "library": _release(library), **model.chosen}
    for warning in model.warnings:
        print(f"warning: {warning}", file=sys.stderr)
    model.version = version_of(options.model_dir)
    serve(Api(options.model_name, model, options.max_body_bytes), options.http_port)


def _load(module_name: str, options: argparse.Namespace, rest: list[str]) -> Any:
    module = importlib.import_module(f".{module_name}", __package__)
    parser = argparse.ArgumentParser("muster_serving", allow_abbrev=False)
    if hasattr(module, "add_arguments"):
        module.add_arguments(parser)
    _, options.rest = parser.parse_known_args(rest, options)
    if options.format != "alibi":
        warn_of_ignored(options.rest)
    return module.load(options)


def _version(library: str) -> str:
    return getattr(sys.modules.get(library), "__version__", "")


def _release(library: str) -> str:
    return f"{library} {_version(library)}".rstrip()


def _explain(error: Exception, options: argparse.Namespace, library: str) -> str:
    name = options.chosen.get("file", "the model")
    text = f"cannot load {name} with {_release(library)}"
    if options.saved_with and not _version(library).startswith(options.saved_with):
        text += f" (it was saved with {options.saved_with})"
    text += f": {type(error).__name__}: {summary(error)}"
    if isinstance(error, ModuleNotFoundError):
        text += (
            "; put the module beside the model, or name its package in a requirements.txt there, "
            "in muster.dev/packages or with `muster serve --packages`"
        )
    elif isinstance(error, AttributeError) and "__main__" in str(error):
        text += (
            "; the training script defines it, so move it to a module beside the model, import it "
            "from there, and save the model again"
        )
    return text


main()
