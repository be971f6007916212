"""Which programs get the checkpoint of the training before them."""

import subprocess
import sys
from pathlib import Path

import pytest

import muster

FILES = {
    "fit.py": """
import muster
class Model: pass
def save(): muster.checkpoint(1)
def main(): save()
if __name__ == "__main__": main()
""",
    "package/__init__.py": "from .loop import run",
    "package/loop.py": "import muster as m\ndef run(): m.step(1)",
    "installed/library.py": "from muster import step",
    "broken.py": "def",
}


@pytest.mark.parametrize(
    ("before", "after", "is_reader"),
    [
        ("import muster", "muster.init(); environment.step()", True),
        ("from muster import init", "init()", True),
        ("from fit import Model", "Model()", True),
        ("import fit", "fit.Model()", True),
        ("import muster", "muster.step(1)", False),
        ("import muster as m", "m.checkpoint(1)", False),
        ("import muster", "train(muster)", False),
        ("from muster import *", "", False),
        ("", "from muster.lightning import MusterCallback", False),
        ("import fit", "fit.main()", False),
        ("", "from fit import main as train", False),
        ("", "import package; package.run()", False),
        ("import library", "", False),
        ("", "import broken", False),
    ],
)
def test_a_reader_reaches_no_code_that_trains(tmp_path, before, after, is_reader):
    ask = "from muster._readers import is_reader; print(is_reader()); raise SystemExit"
    for name, text in {**FILES, "main.py": f"{before}\n{ask}\n{after}"}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)

    variables = {"PYTHONPATH": f"{Path(muster.__file__).parents[1]}:{tmp_path}/installed"}
    output = subprocess.check_output([sys.executable, tmp_path / "main.py"], env=variables)
    assert output.decode().strip() == str(is_reader)
