"""`python -m muster_serving`. The options have the names that KServe's servers use."""

from __future__ import annotations

import argparse
import importlib
import os
import sys
import traceback
from pathlib import Path

from .api import Api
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
    "huggingface": ("text_model", "transformers"),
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
    parser.add_argument("--return_probabilities", action="store_true")
    # The agent and the controller have acted on these.
    parser.add_argument("--backend")
    parser.add_argument("--model_id")
    parser.add_argument("--model_revision")
    options, rest = parser.parse_known_args()
    if options.format not in (*_FORMATS, *_LANGUAGE_SERVERS):
        parser.error(f"unknown format {options.format}")
    return options, rest


def main() -> None:
    options, rest = _parse()
    for name, value in _VARIABLES.items():
        os.environ.setdefault(name, value)
    if options.format in _LANGUAGE_SERVERS:
        from . import language

        return language.serve(options, rest)
    options.rest = rest
    if rest and options.format != "alibi":
        print(f"warning: these arguments have no effect: {' '.join(rest)}", file=sys.stderr)
    module, library = _FORMATS[options.format]
    try:
        model = importlib.import_module(f".{module}", __package__).load(options)
    except Exception as error:
        traceback.print_exc()
        sys.exit(_explain(error, options, library))
    model.version = version_of(options.model_dir)
    serve(Api(options.model_name, model, options.max_body_bytes), options.http_port)


def _explain(error: Exception, options: argparse.Namespace, library: str) -> str:
    version = getattr(sys.modules.get(library), "__version__", "")
    text = f"cannot load {options.model_dir.name} with {library} {version}".rstrip()
    if options.saved_with and not version.startswith(options.saved_with):
        text += f" (it was saved with {options.saved_with})"
    text += f": {type(error).__name__}: {summary(error)}"
    if isinstance(error, ModuleNotFoundError):
        text += "; add its package with muster.dev/packages, or `muster serve --packages`"
    return text


main()
