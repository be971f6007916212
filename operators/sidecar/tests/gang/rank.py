"""A training process that evaluates each line of its input, and prints the result."""

from __future__ import annotations

import sys

import muster

first_step = 1


def init(folder: str = "checkpoints", hang_after: float | None = None) -> str | None:
    """Returns what this rank has saved in the checkpoint that the gang resumes from."""
    global first_step
    resume = muster.init(folder, hang_after=hang_after)
    if not resume:
        return None
    first_step = resume.step + 1
    with open(resume.path(f"rank-{sys.argv[1]}")) as file:
        return file.read()


def save(step: int) -> bool:
    with muster.checkpoint(step) as ckpt, open(ckpt.path(f"rank-{sys.argv[1]}"), "w") as file:
        file.write(f"step {step}")
    return ckpt.committed


def train_until_stopped() -> int | None:
    """Returns the step of the last checkpoint."""
    step, saved = first_step, None
    while not muster.should_stop():
        muster.step(step)
        if muster.should_save() and save(step):
            saved = step
        step += 1
    return saved


for line in sys.stdin:
    try:
        print(eval(line), flush=True)
    except (muster.Error, OSError) as error:
        print(f"error: {error}", flush=True)
