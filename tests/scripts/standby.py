"""Prints whether its imports ran in this process, and what it can observe of how it was started."""

import os
import sys
import time

import slow_first
import slow_second

__import__("muster")
imported = [
    "cold" if package.PID == os.getpid() else "warm" for package in (slow_first, slow_second)
]
seen = {
    "main": (sys.argv, os.getcwd(), slow_first.MAIN is sys.modules["__main__"]),
    "python": (sys.executable, sys.prefix, sys.path[0], sys.path[2:], os.environ["PATH"]),
    "variables": sorted(name for name in os.environ if not name.startswith("MUSTER_")),
    "files": sorted(os.listdir("/proc/self/fd")),
    "rank": slow_second.RANK == os.environ["RANK"],
}
report = f"{os.getpid()}\n{' '.join(imported)} {slow_first.VERSION}\n{seen}\n"
name = f"seen-{os.environ['MUSTER_GENERATION']}-{os.environ['RANK']}"
with open(f"{name}.new", "w") as file:
    file.write(report)
os.rename(f"{name}.new", name)
while not os.path.exists("stop"):
    time.sleep(0.1)
