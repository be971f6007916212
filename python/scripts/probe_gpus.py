"""Finds out whether a replica's command can use its GPUs.

It runs in the replica's container, with the command as its arguments, and prints one line of JSON.
On a node with AMD GPUs, `--amd` precedes the command.
It needs only the standard library of Python 3.7, and for CUDA imports torch only if that looks
unsuitable.
"""

from __future__ import annotations

import ctypes
import glob
import importlib
import importlib.util
import json
import os
import re
import runpy
import shutil
import signal
import sys

CUDA_TIMEOUT_SECONDS = 120
MAX_FILES = 200
MAX_FILE_CHARACTERS = 1 << 20

TORCH_IMPORT = re.compile(
    r"(?:\bimport|\bfrom|\s-m) +(?:torch(?!\.distributed\.(?:run|launch))|torchvision|lightning"
    r"|pytorch_lightning|deepspeed|accelerate|trl|vllm)\b|\bvllm serve\b"
    r"|\bfrom transformers import [^\n]*Trainer"
)
OTHER_IMPORT = re.compile(r"\b(?:import|from) +(jax|flax|tensorflow|paddle|cupy)\b")
# The formats for which Muster's model server uses a GPU without torch.
SERVER_FORMAT = re.compile(r"-m muster_serving .*--format=(onnx|tensorflow)\b")
# These can use a GPU without torch, and some of them work without one.
GPU_LIBRARY_IMPORT = re.compile(
    r"\b(?:import|from) +(?:keras|mxnet|xgboost|lightgbm|catboost|cudf|cuml|numba|pycuda|cuda|warp"
    r"|taichi|faiss|onnxruntime|tensorrt|ctranslate2|faster_whisper|llama_cpp)\b"
)
# After these, the program may have another Python or other libraries than this script.
ENVIRONMENT_CHANGE = re.compile(
    r"\b(?:(?:uv|conda|mamba|micromamba|poetry|pixi|pdm|hatch|docker|podman) run|pip3? install"
    r"|(?:conda|mamba|micromamba|source) activate|bin/activate|bin/python|module load"
    r"|apptainer|singularity|enroot|(?:LD_LIBRARY_|PYTHON)?PATH=)"
)
SHELL_ENVIRONMENT_CHANGE = re.compile(
    r"(?:^|[;&|({]|\s-\w*c\s|\bthen\s)\s*(?:source|\.|eval|ml|workon)\s"
    r"|sh\s+(?:-\w*[li]|--login)|\$\{?\w*PYTHON|\s(?:python3\.\d+|\S*/bin/(?!env\b)\w+run)\s"
    r"|\b(?:(?:pip3?|conda|mamba|apt|apt-get)\b.*\binstall|uv sync|spack load|ldconfig)\b",
    re.MULTILINE,
)
COMMAND = "<command>"


def read_sources(command: list[str]) -> dict[str, str]:
    """Returns the command, the scripts that it names, and the local modules that those import."""
    sources = {COMMAND: " ".join([os.path.basename(command[0]), *command[1:]])}
    seen: set[str] = set()
    pending = [(" ".join(command), ".")]
    while pending:
        text, folder = pending.pop(0)
        names = re.findall(r"(?<![\w./-])[\w./-]+\.(?:py|sh)\b", text)
        for module in re.findall(r"(?:\bimport|\bfrom|-m) +\.?([\w.]+)", text):
            stem = module.replace(".", "/")
            names += [f"{stem}.py", f"{stem}/__init__.py", f"{stem}/__main__.py"]

        for path in (os.path.realpath(os.path.join(at, n)) for n in names for at in (folder, ".")):
            if path in seen or len(seen) >= MAX_FILES or not os.path.isfile(path):
                continue
            seen.add(path)
            try:
                with open(path, errors="replace") as file:
                    source = re.sub(r"(?m)^\s*#.*", "", file.read(MAX_FILE_CHARACTERS))
            except OSError:
                continue
            sources[path] = source
            pending.append((source, os.path.dirname(path)))
    return sources


def has_other_interpreter(program: str) -> bool:
    """Returns whether the first line of `program` may lead to another Python than this one."""
    # This script then runs with `program` itself, even if that is a wrapper such as pyenv's.
    if re.fullmatch(r"python[\d.]*t?", os.path.basename(program)):
        return False
    try:
        with open(shutil.which(program) or program, errors="replace") as file:
            line = file.readline(256)
    except OSError:
        return False
    words = line[2:].split()
    if not line.startswith("#!") or not words:
        return False
    if "python" not in line:
        # Only shell scripts with this suffix are read.
        return not program.endswith(".sh") or SHELL_ENVIRONMENT_CHANGE.search(line) is not None
    if os.path.basename(words[0]) == "env":
        words[0] = shutil.which(words[-1]) or ""
    return os.path.dirname(words[0]) != os.path.dirname(sys.executable)


def find_cuda_problem() -> dict[str, object] | None:
    try:
        cuda = ctypes.CDLL("libcuda.so.1")
    except OSError as error:
        return {"kind": "NoLibrary", "reason": str(error)}

    signal.alarm(CUDA_TIMEOUT_SECONDS)
    code = cuda.cuInit(0)
    signal.alarm(0)
    if code != 0:
        return {"kind": "CudaError", "code": code}

    version = ctypes.c_int()
    cuda.cuDriverGetVersion(ctypes.byref(version))
    return find_torch_problem(version.value // 1000)


def find_torch_problem(driver_cuda: int) -> dict[str, object] | None:
    spec = importlib.util.find_spec("torch")
    if spec is None or spec.origin is None:
        return None

    # A driver runs every build of its own major version of CUDA, and of older ones.
    version_file = os.path.join(os.path.dirname(spec.origin), "version.py")
    if os.path.isfile(version_file):
        built_for = runpy.run_path(version_file).get("cuda")
        if built_for and int(built_for.split(".")[0]) <= driver_cuda:
            return None

    torch = importlib.import_module("torch")
    if torch.cuda.is_available():
        return None
    return {
        "kind": "UnsuitableTorch",
        "version": str(torch.__version__),
        "built_for": torch.version.cuda,
        "driver_cuda": driver_cuda,
    }


def find_rocm_problem(command: list[str]) -> dict[str, object] | None:
    try:
        os.close(os.open("/dev/kfd", os.O_RDWR))
    except OSError as error:
        return {"kind": "ClosedAmdDriver", "reason": error.strerror}

    text = "\n".join(read_sources(command).values())
    for name in sorted({*OTHER_IMPORT.findall(text), *SERVER_FORMAT.findall(" ".join(command))}):
        if not has_rocm_package("jax" if name == "flax" else name):
            return find_rocm_torch_problem() or {"kind": "FrameworkWithoutRocm", "name": name}
    return find_rocm_torch_problem()


def has_rocm_package(framework: str) -> bool:
    """Returns whether a package such as `jax_rocm7_plugin` or `tensorflow_rocm` is installed."""
    patterns = (os.path.join(glob.escape(folder), f"{framework}*rocm*") for folder in sys.path)
    return any(glob.glob(pattern) for pattern in patterns)


def find_rocm_torch_problem() -> dict[str, object] | None:
    spec = importlib.util.find_spec("torch")
    if spec is None or spec.origin is None:
        return None

    # ROCm comes with torch, so only torch can tell whether it starts.
    torch = importlib.import_module("torch")
    if not getattr(torch.version, "hip", None):
        return {"kind": "TorchWithoutRocm", "version": str(torch.__version__)}
    signal.alarm(CUDA_TIMEOUT_SECONDS)
    is_available = torch.cuda.is_available()
    signal.alarm(0)
    return None if is_available else {"kind": "RocmFindsNoGpu", "version": str(torch.__version__)}


def is_fatal(problem: dict[str, object], command: list[str]) -> bool:
    """Returns whether the command is known to need what does not work."""
    sources = read_sources(command)
    text = "\n".join(sources.values())
    shell_text = "\n".join(source for path, source in sources.items() if not path.endswith(".py"))
    if ENVIRONMENT_CHANGE.search(text) or SHELL_ENVIRONMENT_CHANGE.search(shell_text):
        return False
    if has_other_interpreter(command[0]):
        return False

    uses_torch = TORCH_IMPORT.search(text) is not None
    uses_other = OTHER_IMPORT.search(text) is not None
    if problem["kind"] == "FrameworkWithoutRocm":
        return False
    if problem["kind"] in ("UnsuitableTorch", "TorchWithoutRocm", "RocmFindsNoGpu"):
        # A program of another framework may use torch only to load data.
        return uses_torch and not uses_other and GPU_LIBRARY_IMPORT.search(text) is None
    return uses_torch or uses_other


def main() -> None:
    is_amd = sys.argv[1:2] == ["--amd"]
    command = sys.argv[2:] if is_amd else sys.argv[1:]
    if os.environ.get("CUDA_VISIBLE_DEVICES") in ("", "-1"):
        # The job has hidden its GPUs on purpose.
        problem = None
    elif is_amd:
        problem = find_rocm_problem(command)
    else:
        problem = find_cuda_problem()

    fatal = problem is not None and is_fatal(problem, command)
    print("\n" + json.dumps({"problem": problem, "is_fatal": fatal}), flush=True)


if __name__ == "__main__":
    main()
