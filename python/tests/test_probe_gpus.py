"""Which commands the probe of the GPUs refuses."""

from __future__ import annotations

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
    assert answer == {"problem": problem, "is_fatal": False}
