"""Which commands the probe of the GPUs refuses."""

from __future__ import annotations

import ctypes
import json
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[1] / "scripts" / "probe_gpus.py"
FILES = {
    "train.py": "from lib.model import Model",
    "lib/model.py": "from torch import nn",
    "plain.py": "# import torch\nimport numpy",
    "mixed.py": "import jax\nimport torch",
    "start.sh": "python train.py",
    "trees.py": "import xgboost\nimport torch",
    "own.py": f"#!{sys.executable}\nimport torch",
    "foreign.py": "#!/opt/other/bin/python\nimport torch",
    "entrypoint": '#!/bin/sh\n. /opt/setup\nexec "$@"',
    "profile.sh": ". ~/.profile\npython train.py",
    "other.sh": "source other/bin/activate\npython train.py",
}


@pytest.mark.parametrize(
    ("command", "needs_torch", "needs_cuda"),
    [
        ("python train.py", True, True),
        ("/env/bin/python -m train", True, True),
        ("bash start.sh", True, True),
        ("vllm serve model", True, True),
        ("python mixed.py", False, True),
        ("python -m vllm.entrypoints.openai.api_server", True, True),
        ("python3.12 train.py --data . --epochs 1", True, True),
        ("./own.py", True, True),
        ("python trees.py", False, True),
        ("./foreign.py", False, False),
        ("./entrypoint python train.py", False, False),
        ("bash profile.sh", False, False),
        ("bash -c source ~/.bashrc; python train.py", False, False),
        ("bash -lc python train.py", False, False),
        ("sh -c $PYTHON train.py", False, False),
        ("sh -c /opt/other/bin/torchrun train.py", False, False),
        ("sh -c pip -q install -U torch; python train.py", False, False),
        ("python plain.py", False, False),
        ("python -m torch.distributed.run plain.py", False, False),
        ("bash other.sh", False, False),
        ("uv run train.py", False, False),
        ("sleep 100", False, False),
    ],
)
def test_only_a_command_that_needs_the_broken_part_is_refused(
    command: str,
    needs_torch: bool,
    needs_cuda: bool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    (tmp_path / "lib").mkdir()
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)

    is_fatal = runpy.run_path(str(SCRIPT))["is_fatal"]
    assert is_fatal({"kind": "UnsuitableTorch"}, command.split()) == needs_torch
    assert is_fatal({"kind": "CudaError"}, command.split()) == needs_cuda


@pytest.mark.parametrize(
    ("program", "hip", "finds_gpu", "package", "kind", "is_refused"),
    [
        ("import torch", "7.1", True, "", None, False),
        ("import torch", None, False, "", "TorchWithoutRocm", True),
        ("import torch", "7.1", False, "", "RocmFindsNoGpu", True),
        ("import flax", "7.1", True, "", "FrameworkWithoutRocm", False),
        ("import flax", "7.1", True, "jax_rocm7_plugin-0.8.dist-info", None, False),
    ],
)
def test_a_program_on_amd_gpus_needs_packages_for_rocm(
    program: str,
    hip: str | None,
    finds_gpu: bool,
    package: str,
    kind: str | None,
    is_refused: bool,
    tmp_path: Path,
) -> None:
    (tmp_path / package).mkdir(exist_ok=True)
    (tmp_path / "train.py").write_text(program)
    (tmp_path / "torch.py").write_text(
        f"__version__ = '2.16.0'\nclass version: hip = {hip!r}\n"
        f"class cuda: is_available = lambda: {finds_gpu}"
    )

    script = SCRIPT.read_text().replace("/dev/kfd", "/dev/null")
    command = [sys.executable, "-S", "-c", script, "--amd", "python", "train.py"]
    answer = json.loads(subprocess.check_output(command, cwd=tmp_path, env={}))
    assert (answer["problem"] or {}).get("kind") == kind
    assert answer["is_fatal"] == is_refused


def test_a_model_server_on_amd_gpus_is_warned_about_a_library_without_rocm(tmp_path: Path) -> None:
    script = SCRIPT.read_text().replace("/dev/kfd", "/dev/null")
    server = ["python", "-m", "muster_serving", "--model_name=a", "--format=onnx"]
    command = [sys.executable, "-S", "-c", script, "--amd", *server]
    answer = json.loads(subprocess.check_output(command, cwd=tmp_path, env={}))
    problem = {"kind": "FrameworkWithoutRocm", "name": "onnx"}
    assert answer == {"problem": problem, "is_fatal": False, "missing_tools": []}


# The requirements are those of the real wheels.
XGBOOST = {"xgboost-3.5.0": 'nvidia-nccl-cu13; platform_system == "Linux"'}
ONNX = {"onnxruntime_gpu-1.32.0": 'nvidia-cuda-runtime~=13.0; extra == "cuda"'}
CUPY = {"cupy_cuda13x-14.3.0": 'cuda-toolkit[cublas,cudart]==13.*; extra == "ctk"'}
TENSORFLOW = {"tensorflow-2.22.1": 'nvidia-cudnn-cu12<10.0,>=9.10.2.21; extra == "and-cuda"'}
JAX = {"jax-0.12.1": 'jax-cuda13-plugin[with-cuda]<=0.12.1,>=0.12.1; extra == "cuda13"'}
JAX_PLUGIN = {"jax_cuda12_plugin-0.12.1": "nvidia-cudnn-cu12<10.0,>=9.10.2.21"}
CUDNN = {"nvidia_cudnn_cu12-9.29.0.40": "nvidia-cublas-cu12"}


@pytest.mark.parametrize(
    ("command", "packages", "driver", "kind"),
    [
        ("python -c import xgboost", XGBOOST, 12, "PackageForNewerCuda"),
        ("python -c import xgboost", XGBOOST, 13, None),
        ("fit-trees", XGBOOST, 12, "PackageForNewerCuda"),
        ("python -c import torch", XGBOOST, 12, None),
        ("sh -c pip install xgboost==3.3; python -c import xgboost", XGBOOST, 12, None),
        ("python -m muster_serving --format=onnx", ONNX, 12, "PackageForNewerCuda"),
        ("python -c import cupy", CUPY, 12, "PackageForNewerCuda"),
        ("python -c import tensorflow", TENSORFLOW, 12, "PackageWithoutLibraries"),
        ("python -c import tensorflow", TENSORFLOW | CUDNN, 12, None),
        ("python -c import os, flax.linen", JAX, 12, "PackageWithoutCuda"),
        ("python -c import flax", JAX | JAX_PLUGIN | CUDNN, 12, None),
        ("python -c import jax; import tensorflow", JAX | TENSORFLOW | CUDNN, 12, None),
        ("python -c import xgboost", {"xgboost_cpu-3.4.1": "numpy"}, 13, "PackageWithoutCuda"),
    ],
)
def test_a_framework_that_would_run_on_the_cpu_gets_a_warning(
    command: str,
    packages: dict[str, str],
    driver: int,
    kind: str | None,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name, requirement in packages.items():
        (tmp_path / f"{name}.dist-info").mkdir()
        (tmp_path / f"{name}.dist-info/METADATA").write_text(f"Requires-Dist: {requirement}\n")
    probe = runpy.run_path(str(SCRIPT))
    monkeypatch.chdir(tmp_path)

    def find_no_library(name: str) -> None:
        raise OSError(name)

    with monkeypatch.context() as node:
        node.setattr(sys, "path", [str(tmp_path)])
        node.setattr(ctypes, "CDLL", find_no_library)
        problem = probe["find_package_problem"](command.split(), driver)
    assert (problem or {}).get("kind") == kind
    assert not (problem and probe["is_fatal"](problem, command.split()))


@pytest.mark.parametrize(
    ("program", "nvcc", "kinds"),
    [
        ("import torch", None, []),
        ("torch.compile(model)", None, ["CCompiler", "PythonHeaders"]),
        ("import deepspeed", None, ["CudaCompiler"]),
        ("import deepspeed", "12.8", ["CudaCompiler"]),
        ("import deepspeed", "13.0", []),
    ],
)
def test_a_program_that_compiles_code_is_told_which_tools_it_lacks(
    program: str, nvcc: str | None, kinds: list[str], tmp_path: Path
) -> None:
    (tmp_path / "train.py").write_text(program)
    (tmp_path / "torch").mkdir()
    (tmp_path / "torch/__init__.py").touch()
    (tmp_path / "torch/version.py").write_text("cuda = '13.2'")
    if nvcc:
        (tmp_path / "bin").mkdir()
        (tmp_path / "bin/nvcc").write_text(
            f"#!/bin/sh\necho Cuda compilation tools, release {nvcc}"
        )
        (tmp_path / "bin/nvcc").chmod(0o755)

    script = SCRIPT.read_text().replace('"Python.h"', '"Absent.h"')
    command = [sys.executable, "-S", "-c", script, "python", "train.py"]
    variables = {"PATH": str(tmp_path), "CUDA_HOME": str(tmp_path)}
    answer = json.loads(subprocess.check_output(command, cwd=tmp_path, env=variables))
    assert [tool["kind"] for tool in answer["missing_tools"]] == kinds


@pytest.mark.parametrize(
    ("state", "replicas", "has_verbs", "kinds"),
    [
        ("4: ACTIVE", "2", False, ["Verbs"]),
        ("4: ACTIVE", "2", True, []),
        ("4: ACTIVE", "1", False, []),
        ("1: DOWN", "2", False, []),
    ],
)
def test_a_gang_beside_rdma_ports_is_told_if_it_lacks_libibverbs(
    state: str, replicas: str, has_verbs: bool, kinds: list[str], tmp_path: Path
) -> None:
    port = tmp_path / "class/infiniband/mlx5_0/ports/1"
    port.mkdir(parents=True)
    (port / "state").write_text(state)

    library = "libm.so.6" if has_verbs else "libabsent.so.1"
    script = SCRIPT.read_text().replace('"/sys/class/infiniband', f'"{tmp_path}/class/infiniband')
    script = script.replace("libibverbs.so.1", library).replace("libibverbs.so", "libabsent.so")
    command = [sys.executable, "-S", "-c", script, "true"]
    variables = {"MUSTER_GANG_SIZE": replicas}
    answer = json.loads(subprocess.check_output(command, cwd=tmp_path, env=variables))
    assert [tool["kind"] for tool in answer["missing_tools"]] == kinds
