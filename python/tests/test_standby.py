"""What a standby interpreter may import ahead, and when it has to give up."""

import os
import subprocess
import sys

import pytest

from _muster_hooks.standby.late_variables import late_names
from _muster_hooks.standby.program import Program, UnsupportedCall

FILES = {
    "plain.py": '"""Text."""\nimport csv\nSIZE = 3\ndef double(x): return 2 * x',
    "setter.py": "import os\nos.environ['EARLY'] = '1'\nimport json",
    "package/__init__.py": "from . import inner",
    "package/inner.py": "import zlib\nfrom package import inner",
    "package/__main__.py": "import csv\nprint()\nimport json",
    "colorsys.py": "import csv",
}


@pytest.mark.parametrize(
    ("main", "modules"),
    [
        ("import json\nfrom os import path\nprint()\nimport csv", "json os"),
        ("import os\nos.environ['A'] = '1'\nimport json", "os"),
        ("import sys\nsys.path.insert(0, 'lib')\nimport json", "sys"),
        ("import plain\nimport json", "csv json"),
        ("import setter\nimport json", "os"),
        ("import package\nimport json", "zlib json"),
        ("import colorsys", "csv"),
        ("import not_installed\nimport json", ""),
        ("import json\nsyntax error", ""),
        (["-u", "-m", "package"], "zlib csv"),
        (["-X", "utf8", "-m", "json.tool"], "json"),
        (["-c", "import json; print()"], "json"),
    ],
)
def test_only_imports_that_precede_all_effects_are_run_ahead(tmp_path, monkeypatch, main, modules):
    for name, text in {**FILES, "main.py": f"{main}\nwork()"}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)

    program = Program(["main.py"] if isinstance(main, str) else main)

    assert [statement.module for statement in program.leading_imports()] == modules.split()


@pytest.mark.parametrize("arguments", [[], ["-I", "main.py"], ["-S", "main.py"], ["-m"], ["-"]])
def test_calls_that_would_skip_the_standbys_code_are_refused(arguments):
    with pytest.raises(UnsupportedCall):
        Program(arguments)


def test_a_port_is_set_late_only_if_a_launcher_has_chosen_it():
    assert "MASTER_PORT" in late_names({"MASTER_PORT": "2", "PET_MASTER_PORT": "1"})
    assert "MASTER_PORT" not in late_names({"MASTER_PORT": "1", "PET_MASTER_PORT": "1"})


def test_a_program_whose_work_is_an_import_is_refused():
    with pytest.raises(UnsupportedCall):
        Program(["-c", "import this"]).leading_imports()


@pytest.mark.parametrize(
    ("code", "is_used"),
    [
        ("{name: value for name, value in os.environ.items() if name.startswith('TQDM')}", False),
        ("dict(os.environ).get('HOME')", False),
        ("os.environ['HOME']", False),
        (
            "from _muster_hooks.standby.observer import Observer; Observer().changed_variables()",
            False,
        ),
        ("os.getenv('MASTER_PORT')", True),
        ("'MASTER_PORT' in os.environ", True),
        ("kept = os.environ.copy()", True),
        ("int(dict(os.environ)['MASTER_PORT'])", True),
        ("'host:' + dict(os.environ)['MASTER_PORT']", True),
        ("[f'{name}={value}' for name, value in os.environ.items()]", True),
        ("os.environ['MASTER_PORT'] = '1'", True),
    ],
)
def test_a_late_variable_counts_as_used_unless_it_is_only_copied_and_dropped(code, is_used):
    check = (
        "import os\nfrom _muster_hooks.standby.late_variables import UseRecorder\n"
        f"recorder = UseRecorder(['MASTER_PORT'])\nwith recorder: {code}\n"
        "print(bool(recorder.used_names()))"
    )
    variables = {"HOME": "/", "MASTER_PORT": "0", "PYTHONPATH": os.pathsep.join(sys.path)}

    output = subprocess.check_output([sys.executable, "-Bc", check], env=variables, text=True)

    assert output == f"{is_used}\n"
