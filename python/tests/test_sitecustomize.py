"""Muster's `sitecustomize` starts the hooks unnoticed, and runs those of the program."""

import ast
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from replica import Replica

SOURCE = Path(__file__).parents[1] / "_muster_hooks" / "sitecustomize.py"
CHAINING = """
import importlib.machinery, importlib.util, os, sys
print("chaining")
others = [folder for folder in sys.path if folder != os.path.dirname(__file__)]
spec = importlib.machinery.PathFinder.find_spec("sitecustomize", others)
spec.loader.exec_module(importlib.util.module_from_spec(spec))
"""


def test_a_module_that_runs_the_next_one_runs_once(tmp_path: Path) -> None:
    for folder, text in [("own", ""), ("chaining", CHAINING), ("last", "print('last')")]:
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "sitecustomize.py").write_text(text)
    shutil.copy(SOURCE, tmp_path / "own")
    package = shutil.copytree(SOURCE.parent, tmp_path / "own" / SOURCE.parent.name)
    (package / "attachments.py").write_text("def start(): print('observer')")
    (tmp_path / "own" / "observed").touch()

    path = ":".join(str(tmp_path / folder) for folder in ["own", "chaining", "last", "own"])
    command = [sys.executable, "-c", ""]
    result = subprocess.run(
        command, env={"PYTHONPATH": path}, capture_output=True, text=True, check=True
    )
    assert (result.stdout.split(), result.stderr) == (["observer", "chaining", "last"], "")


def run(replica, program):
    command = [sys.executable, "-c", program]
    result = subprocess.run(command, env=replica.variables, capture_output=True, text=True)
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


TRACES = """
import sys
print(sorted(sys.modules), [it for it in sys.path_importer_cache if "_muster_hooks" in it])
"""


def test_the_hooks_leave_no_trace_in_the_modules(tmp_path: Path) -> None:
    replica = Replica(tmp_path)
    (replica.folder / "compiler-imports").mkdir()
    observed = run(replica, TRACES)
    (replica.folder / "sitecustomize.py").unlink()
    assert observed == run(replica, TRACES)
    assert replica.messages() == {}


def test_observers_that_cannot_start_say_why_in_one_message(tmp_path: Path) -> None:
    replica = Replica(tmp_path)
    (replica.opened / "scope").unlink()
    (replica.folder / "_muster_hooks" / "attachments.py").write_text("1 / 0")
    assert "json" not in run(replica, TRACES)
    [failure] = replica.messages()["failure"]
    assert "the opened files (FileNotFoundError in opened_files.py:" in failure
    assert "the training (ZeroDivisionError in attachments.py:1)" in failure


@pytest.mark.parametrize("name", ["sitecustomize.py", "__init__.py", "channel.py"])
def test_a_python_that_is_too_old_can_still_say_so(name: str) -> None:
    text = SOURCE.with_name(name).read_text()
    ast.parse(text, feature_version=(3, 6))
    assert "from __future__" not in text
