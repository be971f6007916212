"""Runs a step with the SDK's executor: `python3 -c THIS SOURCE ARGUMENT...`."""

import atexit
import logging
import os
import sys
import tempfile
import threading

from kfp.dsl import executor_main  # type: ignore

source, *arguments = sys.argv[1:]
while "--continued" in arguments:
    at = arguments.index("--continued")
    arguments[at - 1 : at + 2] = [arguments[at - 1] + arguments[at + 1]]
if source:
    path = os.path.join(tempfile.mkdtemp(), "ephemeral_component.py")
    with open(path, "w", encoding="utf-8") as file:
        file.write(source)
    arguments[:0] = ["--component_module_path", path]
sys.argv[1:] = arguments
# The executor's account of its inputs would bury the function's own output.
logging.getLogger().addFilter(lambda record: record.module != "executor_main")
preloaded = {*sys.modules, "ephemeral_component"}
executor_main.executor_main()
# Tearing down the interpreter is slow, and needless without further modules, threads and files.
is_plain = preloaded >= set(sys.modules) and threading.active_count() == 1
if is_plain and len(os.listdir("/proc/self/fd")) == 4:
    atexit._run_exitfuncs()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(0)
