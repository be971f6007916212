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
import subprocess
import sys
import sysconfig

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

# A wheel requires these packages for the CUDA that it was built for, if only in an extra.
CUDA_REQUIREMENT = re.compile(
    r"^Requires-Dist: (?:nvidia.(?:cuda.runtime|cudnn|nccl).cu"
    r"|(?:nvidia.cuda.runtime|cuda.toolkit)(?:\[.*?\])? ?\(?[=~>]=)(\d+)",
    re.MULTILINE,
)
CUDNN_REQUIREMENT = re.compile(r"^Requires-Dist: nvidia.cudnn.cu", re.MULTILINE)
# For each framework: the package that runs only on CPUs, the start of the name of one that adds
# GPUs, and what to install.
FRAMEWORKS = {
    "jax": ("jax", "jax_cuda", "jax[cuda12]"),
    "onnxruntime": ("onnxruntime", "onnxruntime_gpu", "onnxruntime-gpu[cuda,cudnn]"),
    "tensorflow": ("tensorflow_cpu", None, "tensorflow[and-cuda]"),
    "xgboost": ("xgboost_cpu", None, "xgboost"),
}
# Modules and formats of Muster's model server that stand for a framework.
FRAMEWORK_ALIASES = {"flax": "jax", "onnx": "onnxruntime"}
# With these problems a program still gets its results, only more slowly.
FALLBACKS_TO_CPU = (
    "FrameworkWithoutRocm",
    "PackageForNewerCuda",
    "PackageWithoutCuda",
    "PackageWithoutLibraries",
)
TRITON_USE = re.compile(
    r"\btorch\.compile\b|\btorch_compile\b|\bvllm serve\b|--format=vllm\b"
    r"|(?:\bimport|\bfrom|\s-m) +(?:triton|vllm|sglang|unsloth|liger_kernel)\b"
)
DEEPSPEED_USE = re.compile(r"(?:\bimport +|\bfrom +|\s-m +|^|\s--)deepspeed\b")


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


def find_cuda_problem(command: list[str]) -> dict[str, object] | None:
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
    driver_cuda = version.value // 1000
    return find_torch_problem(driver_cuda) or find_package_problem(command, driver_cuda)


def read_torch_cuda() -> int | None:
    """Returns the major version of CUDA that torch was built for, without importing it."""
    spec = importlib.util.find_spec("torch")
    if spec is None or spec.origin is None:
        return None
    version_file = os.path.join(os.path.dirname(spec.origin), "version.py")
    built_for = runpy.run_path(version_file).get("cuda") if os.path.isfile(version_file) else None
    return int(built_for.split(".")[0]) if built_for else None


def find_torch_problem(driver_cuda: int) -> dict[str, object] | None:
    spec = importlib.util.find_spec("torch")
    if spec is None or spec.origin is None:
        return None

    # A driver runs every build of its own major version of CUDA, and of older ones.
    built_for = read_torch_cuda()
    if built_for is not None and built_for <= driver_cuda:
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


class Package:
    """An installed distribution. Python 3.7 lacks `importlib.metadata`."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        name, _, version = os.path.basename(folder)[: -len(".dist-info")].partition("-")
        self.name = name.lower()
        self.title = f"{self.name.replace('_', '-')} {version}"
        # Such as `jax` for `jax_cuda12_plugin`.
        self.framework = self.name.partition("_")[0]

    def read_metadata(self) -> str:
        try:
            with open(os.path.join(self.folder, "METADATA"), errors="replace") as file:
                return file.read(MAX_FILE_CHARACTERS)
        except OSError:
            return ""


def list_packages() -> dict[str, Package]:
    packages: dict[str, Package] = {}
    for folder in sys.path:
        for path in sorted(glob.glob(os.path.join(glob.escape(folder), "*.dist-info"))):
            package = Package(path)
            packages.setdefault(package.name, package)
    return packages


def has_cudnn(packages: dict[str, Package]) -> bool:
    if any(name.startswith("nvidia_cudnn_cu") for name in packages):
        return True
    # conda's packages find their libraries here.
    if glob.glob(os.path.join(glob.escape(sys.prefix), "lib", "libcudnn.so*")):
        return True
    for name in ("libcudnn.so.9", "libcudnn.so.8"):
        try:
            ctypes.CDLL(name)
        except OSError:
            continue
        return True
    return False


def find_package_problem(command: list[str], driver_cuda: int) -> dict[str, object] | None:
    """Finds a framework other than torch that would leave the GPUs unused."""
    sources = read_sources(command)
    if may_change_environment(command, sources):
        return None
    text = "\n".join(sources.values())
    imports = re.findall(r"(?:\bimport|\bfrom|\s-m) +(\w[\w., ]*)", text)
    names = re.findall(r"(?:^|,) *(\w+)", ",".join(imports)) + SERVER_FORMAT.findall(text)
    used = {FRAMEWORK_ALIASES.get(name, name) for name in names}
    uses_torch = "torch" in used or TORCH_IMPORT.search(text) is not None
    # Such a program may reach any framework through a package that is not read.
    is_opaque = not uses_torch and "muster_serving" not in used and not used & FRAMEWORKS.keys()

    packages = list_packages()
    for package in packages.values():
        is_candidate = package.framework in used or is_opaque and package.framework in FRAMEWORKS
        if not is_candidate or package.framework in ("torch", "nvidia", "cuda"):
            continue
        metadata = package.read_metadata()
        built_for = min(map(int, CUDA_REQUIREMENT.findall(metadata)), default=0)
        if built_for > driver_cuda:
            found = {"package": package.title, "built_for": built_for, "driver_cuda": driver_cuda}
            return {"kind": "PackageForNewerCuda", **found}
        needs_cudnn = package.framework in FRAMEWORKS and CUDNN_REQUIREMENT.search(metadata)
        is_for_gpus = not package.name.endswith("_cpu")
        if needs_cudnn and is_for_gpus and not is_opaque and not has_cudnn(packages):
            remedy = FRAMEWORKS[package.framework][2]
            return {"kind": "PackageWithoutLibraries", "package": package.title, "remedy": remedy}

    # One framework may use the GPUs, while another only prepares its data.
    problems = [find_cpu_package(name, packages) for name in sorted(used & FRAMEWORKS.keys())]
    return problems[0] if problems and all(problems) and not uses_torch else None


def find_cpu_package(framework: str, packages: dict[str, Package]) -> dict[str, object] | None:
    for_cpus, for_gpus, remedy = FRAMEWORKS[framework]
    if for_cpus not in packages or for_gpus and any(name.startswith(for_gpus) for name in packages):
        return None
    return {"kind": "PackageWithoutCuda", "package": packages[for_cpus].title, "remedy": remedy}


def find_missing_tools(command: list[str], is_amd: bool) -> list[dict[str, object]]:
    """Looks for the compilers that the program needs, in the same way as Triton and torch."""
    sources = read_sources(command)
    if may_change_environment(command, sources):
        return []
    text = "\n".join(sources.values())

    missing: list[dict[str, object]] = []
    if TRITON_USE.search(text):
        if not (os.environ.get("CC") or shutil.which("gcc") or shutil.which("clang")):
            missing.append({"kind": "CCompiler"})
        # Debian's default scheme would name a folder below /usr/local.
        header = os.path.join(sysconfig.get_path("include", "posix_prefix"), "Python.h")
        if not os.path.isfile(header):
            missing.append({"kind": "PythonHeaders", "path": header})
    if DEEPSPEED_USE.search(text) and not is_amd:
        cuda = read_torch_cuda()
        if cuda is not None and cuda != read_nvcc_version():
            missing.append({"kind": "CudaCompiler", "cuda": cuda})
    return missing


def find_missing_verbs() -> list[dict[str, object]]:
    """Looks for the library without which NCCL silently uses sockets between nodes."""
    if os.environ.get("MUSTER_GANG_SIZE", "1") == "1" or os.environ.get("NCCL_IB_DISABLE") == "1":
        return []
    if not any(map(is_active_port, glob.glob("/sys/class/infiniband/*/ports/*/state"))):
        return []
    for name in ("libibverbs.so", "libibverbs.so.1"):
        try:
            ctypes.CDLL(name)
        except OSError:
            continue
        return []
    return [{"kind": "Verbs"}]


def is_active_port(state_file: str) -> bool:
    try:
        with open(state_file) as file:
            return file.read().startswith("4:")
    except OSError:
        return False


def read_nvcc_version() -> int | None:
    home = os.environ.get("CUDA_HOME") or os.environ.get("CUDA_PATH")
    nvcc = f"{home}/bin/nvcc" if home else shutil.which("nvcc") or "/usr/local/cuda/bin/nvcc"
    try:
        output = subprocess.check_output([nvcc, "-V"], text=True, timeout=CUDA_TIMEOUT_SECONDS)
    except (OSError, subprocess.SubprocessError):
        return None
    release = re.search(r"release (\d+)", output)
    return int(release[1]) if release else None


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


def may_change_environment(command: list[str], sources: dict[str, str]) -> bool:
    """Returns whether the program may have other packages than this script."""
    shell_text = "\n".join(source for path, source in sources.items() if not path.endswith(".py"))
    return (
        ENVIRONMENT_CHANGE.search("\n".join(sources.values())) is not None
        or SHELL_ENVIRONMENT_CHANGE.search(shell_text) is not None
        or has_other_interpreter(command[0])
    )


def is_fatal(problem: dict[str, object], command: list[str]) -> bool:
    """Returns whether the command is known to need what does not work."""
    sources = read_sources(command)
    if may_change_environment(command, sources):
        return False

    text = "\n".join(sources.values())
    uses_torch = TORCH_IMPORT.search(text) is not None
    uses_other = OTHER_IMPORT.search(text) is not None
    if problem["kind"] in FALLBACKS_TO_CPU:
        return False
    if problem["kind"] in ("UnsuitableTorch", "TorchWithoutRocm", "RocmFindsNoGpu"):
        # A program of another framework may use torch only to load data.
        return uses_torch and not uses_other and GPU_LIBRARY_IMPORT.search(text) is None
    return uses_torch or uses_other


def main() -> None:
    is_amd = sys.argv[1:2] == ["--amd"]
    command = sys.argv[2:] if is_amd else sys.argv[1:]
    problem = None
    missing_tools = []
    # A job may hide its GPUs on purpose.
    if os.environ.get("CUDA_VISIBLE_DEVICES") not in ("", "-1"):
        problem = find_rocm_problem(command) if is_amd else find_cuda_problem(command)
        missing_tools = find_missing_tools(command, is_amd) + find_missing_verbs()

    fatal = problem is not None and is_fatal(problem, command)
    answer = {"problem": problem, "is_fatal": fatal, "missing_tools": missing_tools}
    print("\n" + json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
