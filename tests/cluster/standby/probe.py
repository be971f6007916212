"""Records what a program can observe of how it was started, and waits for a signal or a file."""

import json
import os
import re
import resource
import signal
import sys
import time
import traceback
from pathlib import Path

import slow_package

import muster

modules = sorted(sys.modules)
generation = os.environ["MUSTER_GENERATION"]
rank = os.environ["RANK"]
kills = len(list(Path().glob("killed-*")))
status = Path("/proc/self/status").read_text().splitlines()
seen = {
    "modules": modules,
    "main": [sorted(globals()), sys.argv, os.getcwd(), len(traceback.extract_stack())],
    "python": [sys.executable, sys.path, str(sys.flags), len(sys.meta_path)],
    "command": Path("/proc/self/cmdline").read_text(),
    "variables": list(os.environ.items()),
    "files": sorted(os.listdir("/proc/self/fd")),
    "streams": [sys.stdin.read(), sys.stdout.seekable(), sys.stdout.encoding],
    "signals": [str(signal.getsignal(number)) for number in range(1, 32)],
    "status": [line for line in status if line.startswith(("SigBlk", "Umask", "Uid", "Cap"))],
    "limits": resource.getrlimit(resource.RLIMIT_NOFILE),
    "groups": Path("/proc/self/cgroup").read_text(),
    "oom": Path("/proc/self/oom_score_adj").read_text(),
    "program": slow_package.PROGRAM,
    "package": [slow_package.RANK, slow_package.THREAD.is_alive(), os.listdir(slow_package.FOLDER)],
}
text = json.dumps(seen)
for name in [
    "MUSTER_JOB_UID",
    "MUSTER_REPLICA_TOKEN",
    "TORCHELASTIC_ERROR_FILE",
    "MUSTER_SIGNAL_TIME",
]:
    text = text.replace(os.environ.get(name, name), name)
text = text.replace(os.environ["MUSTER_JOB_UID"][:8], "UID")
text = re.sub(r'(?<=[":])\d{5}"', 'PORT"', text)

report = {
    "pid": os.getpid(),
    "warm": kills > slow_package.KILLS_BEFORE_IMPORT,
    "version": slow_package.VERSION,
    "error_file": os.environ.get("TORCHELASTIC_ERROR_FILE"),
    "unique": [slow_package.GENERATOR.random(), hash("text"), slow_package.FOLDER],
    "seen": json.loads(text),
}
print("through a copy of standard error", file=slow_package.LOG)
if "checkpoints" in sys.argv:
    muster.init()
    with muster.checkpoint(int(generation)) as checkpoint:
        checkpoint.path(f"rank-{rank}").write_text(generation)
signal.signal(signal.SIGTERM, lambda *_: sys.exit(print(f"stopped in generation {generation}")))
Path(f"new-{rank}").write_text(json.dumps(report))
Path(f"new-{rank}").rename(f"seen-{generation}-{rank}")

folder = Path.cwd()
os.chdir("/")
while not (folder / "stop").exists():
    time.sleep(0.05)
sys.exit(int((folder / "stop").read_text() or 0))
