"""Checks what a standby imports for various programs. Takes the folder of the fork server."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, sys.argv[1])

from _warm_program import Program  # noqa: E402

FILES = {
    "plain.py": '"""Text."""\nimport csv\nSIZE = 3\ndef double(x): return 2 * x',
    "setter.py": "import os\nos.environ['EARLY'] = '1'\nimport wave",
    "package/__init__.py": "from . import inner",
    "package/inner.py": "import zlib\nfrom package import inner",
    "package/__main__.py": "import csv\nprint()\nimport wave",
    "wave.py": "import csv",
}
# The main script or arguments, the modules that may be imported ahead, and the variables written.
PROGRAMS = [
    ("import json, muster\nfrom os import path\nprint()\nimport csv", "json os", ""),
    ("import os\nos.environ['A'] = '1'\nimport json", "os", "A"),
    ("import sys\nsys.path.insert(0, 'lib')\nimport json", "sys", ""),
    ("import plain\nimport json", "csv json", ""),
    ("import setter\nimport json", "os", "EARLY"),
    ("import package\nimport json", "zlib json", ""),
    ("import wave", "csv", ""),
    ("import not_installed\nimport json", "", ""),
    ("import json\nsyntax error", "", ""),
    ("import os\ndef f(name): os.environ[name] = os.environ.pop('B')", "os", "* B"),
    (["-m", "package"], "zlib csv", ""),
    (["-m", "json.tool"], "json", "*"),
    (["-c", "import json; print()"], "json", ""),
]
HAZARDS = {
    "import json": "",
    "file = open(sys.executable, 'rb')": "open",
    "import random; random.seed(0)": "random",
    "import threading as t; t.Thread(target=t.Event().wait, daemon=True).start()": "threads",
    "import _thread, time; _thread.start_new_thread(time.sleep, (99,))": "threads",
    "import subprocess; child = subprocess.Popen(['true'])": "processes",
    "import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (77, 77))": "limits",
}

with tempfile.TemporaryDirectory() as folder:
    for name, text in FILES.items():
        Path(folder, name).parent.mkdir(exist_ok=True)
        Path(folder, name).write_text(text)
    for main, modules, variables in PROGRAMS:
        if isinstance(main, str):
            Path(folder, "main.py").write_text(main)
        arguments = ["main.py"] if isinstance(main, str) else main
        request = {"pid": os.getpid(), "directory": folder, "arguments": arguments, "variables": {}}
        program = Program(request)
        found = [module for module, _ in program.leading_imports()], program.variables_written()
        assert found == (modules.split(), set(variables.split())), (main, found)

for code, expected in HAZARDS.items():
    check = (
        f"import sys, _warm_hazards\nbase = _warm_hazards.Baseline()\n{code}\nprint(base.hazard())"
    )
    hazard = subprocess.check_output([sys.executable, "-Bc", check], cwd=sys.argv[1], text=True)
    assert expected in hazard and bool(expected) == bool(hazard.strip()), (code, hazard)
print("all rules hold")
