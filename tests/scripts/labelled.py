"""Usage: labelled.py LABEL STEPS [FOLDER]. Its weights are the label of each step so far.

It saves every other step, and pins step 2. The file `fail-LABEL` holds a step at which it raises an
exception, and `kill-LABEL` one at which the last rank is killed in the first generation. The file
`steps` overrides STEPS. Variables: NAME, KEEP, and SUFFIX, which is appended to the label.
"""

import os
import signal
import sys
import time
from pathlib import Path

import muster

start = Path.cwd()
label = sys.argv[1] + os.environ.get("SUFFIX", "")
rank = int(os.environ["RANK"])
is_last_rank = rank == int(os.environ["WORLD_SIZE"]) - 1


def number_in(name: str) -> int:
    return int((start / name).read_text()) if (start / name).exists() else 0


if number_in("change-directory"):
    # As Hydra does, with a directory for each process.
    directory = Path("outputs", f"{time.time_ns()}-{rank}")
    directory.mkdir(parents=True)
    os.chdir(directory)

resume = muster.init(
    *sys.argv[3:], name=os.environ.get("NAME"), keep=int(os.environ.get("KEEP", "2")), timeout=60
)
weights = resume.path("weights-0").read_text().split() if resume else []
first = resume.step + 1 if resume else 1
if rank == 0:
    print(f"{label} starts after {first - 1} from [{' '.join(sorted(set(weights)))}]", flush=True)

for step in range(first, (number_in("steps") or int(sys.argv[2])) + 1):
    if step == number_in(f"fail-{label}"):
        raise KeyError("a typing error")
    while step == number_in(f"stall-{label}"):
        time.sleep(0.05)
    if step == number_in(f"kill-{label}") and os.environ["MUSTER_GENERATION"] == "1":
        if is_last_rank:
            os.kill(os.getpid(), signal.SIGKILL)
        signal.pause()

    weights.append(label)
    muster.step(step)
    if step % 2 == 0:
        with muster.checkpoint(step) as checkpoint:
            checkpoint.path(f"weights-{rank}").write_text(" ".join(weights))
            if step == 2:
                checkpoint.pin("best")
if rank == 0:
    print(f"{label} ends with {weights.count(label)} of {len(weights)} steps", flush=True)
