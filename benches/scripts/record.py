"""Work that a run's record could slow down. With the argument `restart`, it runs in a standby."""

import copy
import gc
import logging
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path

import torch

FILE_COUNT = 2000
REPETITIONS = 5


def read(names: list[str]) -> None:
    for name in names:
        with open(name, "rb") as file:
            file.read()


def data_set(suffix: str) -> list[str]:
    return [f"data/{number}.{suffix}" for number in range(FILE_COUNT)]


def report(what: str, work: Callable[[], object]) -> None:
    """Prints the least CPU time, which other processes have disturbed the least."""
    times = []
    for _ in range(REPETITIONS):
        start = time.thread_time()
        work()
        times.append(time.thread_time() - start)
    print(f"cpu: {min(times)} {what}")


def measure() -> None:
    torch.set_num_threads(1)
    model = torch.nn.Sequential(*(torch.nn.Linear(8, 8) for _ in range(30)))
    annotations = [{"box": [index, 0.5, 1.5, 2.5], "class": "cat"} for index in range(5000)]
    logger = logging.Logger("training")
    logger.addHandler(logging.FileHandler(os.devnull))
    images = data_set("png") * 10
    labels = data_set("json") * 10

    def train() -> None:
        for _ in range(200):
            model(torch.ones(4, 8)).sum().backward()

    def log() -> None:
        for step in range(10_000):
            logger.info("step %d", step)

    # Unlike `sys.executable`, the environment outlasts the job.
    print(f"interpreter: {Path(torch.__file__).parents[4]}/bin/python")
    report("steps", train)
    report("copies of annotations", lambda: copy.deepcopy(annotations))
    report("copies of a model", lambda: [copy.deepcopy(model) for _ in range(20)])
    report("opens of images", lambda: read(images))
    report("opens of labels", lambda: read(labels))
    report("log lines", log)


def has_standby() -> bool:
    replicas = Path(os.environ["MUSTER_SOCKET"]).parents[2]
    return any(replicas.glob("*/training/standbys/*.offer"))


def fail_once() -> None:
    """Fails when a standby is ready, and returns in that standby."""
    marker = Path("has-failed")
    if marker.exists():
        marker.unlink()
        # A standby freezes the objects of its imports.
        assert gc.get_freeze_count() > 10_000, "the restart was cold"
        return
    while not has_standby():
        time.sleep(0.1)
    marker.touch()
    sys.exit(1)


if sys.argv[1] == "restart":
    fail_once()
measure()
