"""The compiler of bytecode leaves the CPU to jobs, which run in other sessions."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[1] / "scripts/compile_bytecode.py"


@pytest.mark.skipif(not os.path.exists("/proc/self/autogroup"), reason="needs autogroups")
def test_only_the_session_of_the_compiler_gets_the_lowest_priority():
    own = Path("/proc/self/autogroup").read_text()
    command = [sys.executable, "-I", "-S", SCRIPT]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as compiler:
        assert compiler.stdout.read(4)

        assert os.getpriority(os.PRIO_PROCESS, compiler.pid) == 19
        assert Path(f"/proc/{compiler.pid}/autogroup").read_text().endswith(" nice 19\n")
        assert Path("/proc/self/autogroup").read_text() == own
