"""Finds out whether a replica's command can use its GPUs.

It runs in the replica's container, with the command as its arguments, and prints one line of JSON.
It needs only the standard library of Python 3.7, and imports torch only if that looks unsuitable.
"""

from __future__ import annotations

import ctypes
import importlib
import importlib.util
import json
import os
import re
import runpy
import signal
import sys

CUDA_TIMEOUT_SECONDS = 120
MAX_FILES = 200
MAX_FILE_CHARACTERS = 1 << 20

TORCH_IMPORT = re.compile(
    r"\b(?:import|from|-m) +(?:torch(?!\.distributed\.(?:run|launch))|torchvision|lightning"
    r"|pytorch_lightning|deepspeed|accelerate|trl|vllm)\b|\bvllm serve\b"
    r"|\bfrom transformers import [^\n]*Trainer"
)
OTHER_IMPORT = re.compile(r"\b(?:import|from) +(?:jax|flax|tensorflow|paddle|cupy)\b")
# After these, the program may have another Python or other libraries than this script.
ENVIRONMENT_CHANGE = re.compile(
    r"\b(?:(?:uv|conda|mamba|micromamba|poetry|pixi|pdm|hatch|docker|podman) run|pip3? install"
    r"|(?:conda|mamba|micromamba|source) activate|bin/activate|bin/python|module load"
    r"|apptainer|singularity|enroot|(?:LD_LIBRARY_|PYTHON)?PATH=)"
)


def read_sources(command: list[str]) -> list[str]:
    """Returns the command, the scripts that it names, and the local modules that those import."""
    sources = [" ".join([os.path.basename(command[0]), *command[1:]])]
    seen: set[str] = set()
    pending = [(" ".join(command), ".")]
    while pending:
        text, folder = pending.pop(0)
        names = re.findall(r"[\w./-]+\.(?:py|sh)\b", text)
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
            sources.append(source)
            pending.append((source, os.path.dirname(path)))
    return sources


def find_problem() -> dict[str, object] | None:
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


def is_fatal(problem: dict[str, object], command: list[str]) -> bool:
    """Returns whether the command is known to need what does not work."""
    text = "\n".join(read_sources(command))
    if ENVIRONMENT_CHANGE.search(text):
        return False
    uses_torch = TORCH_IMPORT.search(text) is not None
    uses_other = OTHER_IMPORT.search(text) is not None
    if problem["kind"] == "UnsuitableTorch":
        # A program of another framework may use torch only to load data.
        return uses_torch and not uses_other
    return uses_torch or uses_other


def main() -> None:
    problem = find_problem()
    fatal = problem is not None and is_fatal(problem, sys.argv[1:])
    print("\n" + json.dumps({"problem": problem, "is_fatal": fatal}), flush=True)


if __name__ == "__main__":
    main()
