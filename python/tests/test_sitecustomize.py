"""Muster's `sitecustomize` runs those of the program."""

import shutil
import subprocess
import sys
from pathlib import Path

SOURCE = Path(__file__).parents[1] / "muster_standby" / "sitecustomize.py"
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
    (tmp_path / "own" / "_muster_observer.py").write_text("def start(): print('observer')")

    path = ":".join(str(tmp_path / folder) for folder in ["own", "chaining", "last", "own"])
    command = [sys.executable, "-c", ""]
    result = subprocess.run(
        command, env={"PYTHONPATH": path}, capture_output=True, text=True, check=True
    )
    assert (result.stdout.split(), result.stderr) == (["observer", "chaining", "last"], "")
