"""Uses the Python client. The argument names the function to run."""

import math
import os
import sys
from pathlib import Path

import muster

TRAINING = """
import pathlib, muster
for epoch in 1, 2:
    print(f"[train] epoch {epoch}  loss {1 / epoch}")
    print(f"[val] epoch {epoch}  loss {3 / epoch}")
muster.step(7, **{"-log p": float("nan")})
# A replica's copy of the module, which notebooks use too, has the client.
pathlib.Path("model.txt").write_text(muster.Job.__name__)
"""


def raises(expected, function, *arguments, **options):
    try:
        function(*arguments, **options)
    except muster.Error as error:
        assert type(error) is expected, repr(error)
        return error
    raise AssertionError(f"no {expected.__name__}")


def results():
    assert not hasattr(muster, "misspelt") and "muster.client" not in sys.modules
    assert muster.runs() == []
    assert all(hasattr(muster, name) and name in dir(muster) for name in muster.client.__all__)

    Path("train.py").write_text(TRAINING)
    command = [sys.executable, Path("train.py")]
    job = muster.run(command, no_install=True, workspace="private", export="none")
    job.wait()
    assert muster.Job("train").logs("worker-0", tail=1) == "[worker-0] [val] epoch 2  loss 1.5\n"

    points = [(one["name"], one["step"], one["value"]) for one in job.curves("loss", "val loss")]
    assert points == [("loss", 1, 1), ("loss", 2, 0.5), ("val loss", 1, 3), ("val loss", 2, 1.5)]
    [point] = job.curves("-log p")
    assert point["name"] == "-log p" and math.isnan(point["value"]), point

    assert (job.download(to="all:files") / "model.txt").read_text() == "Job"
    assert job.download("model.txt").read_text() == "Job"
    raises(muster.NotFoundError, job.download, "missing.txt")
    [run] = muster.runs()
    assert (run["name"], run["phase"]) == ("train@1", "Succeeded"), run
    assert run["metrics"]["loss"] == 0.5 and math.isnan(run["metrics"]["-log p"]), run

    Path("train.py").write_text("")
    muster.run([*command, "--lr", 2], no_install=True, workspace="private", export="none").wait()
    assert [run["parameters"] for run in muster.runs("train")] == [{"lr": "2"}, {}]
    assert len(job.curves("loss")) == 2
    assert job.download("model.txt", to="first.txt").read_text() == "Job"


def failures():
    raises(muster.NotFoundError, muster.Job, "nodes")
    for options in {"nodse": 2}, {"dry_run": True}, {"env": {"A": "1\nB=2"}}:
        raises(muster.UsageError, muster.run, "true", **options)

    failed = muster.run("sh -c 'exit 7'", name="job", no_install=True)
    raises(muster.JobFailedError, failed.wait)
    raises(muster.NotFoundError, failed.curves)

    running = muster.run("sh -c 'exec sleep 600'", name="job", no_install=True)
    raises(muster.JobFailedError, failed.wait)
    failed.delete()
    raises(muster.NotFoundError, failed.logs)
    raises(muster.NotFoundError, failed.delete)
    raises(muster.WaitTimeoutError, running.wait, 0.1)
    conflict = raises(muster.CommandError, muster.run, "true", name="job", no_install=True)
    assert conflict.code == "M1004"
    running.delete()
    raises(muster.NotFoundError, running.wait)


def variables():
    commands = []
    sys.addaudithook(lambda event, data: event == "subprocess.Popen" and commands.append(data[1]))
    for secret in "MY_TOKEN=hidden", {"MY_TOKEN": "hidden"}:
        assert "hidden" not in str(raises(muster.UsageError, muster.run, "true", secret=secret))

    os.environ["MY_TOKEN"] = "hidden token"
    text = """ hidden # "a" 'b' $(C) é """
    command = "printenv TEXT MY_TOKEN"
    job = muster.run(command, env={"TEXT": text}, secret="MY_TOKEN", no_install=True)
    job.wait()
    assert job.logs() == f"[worker-0] {text}\n[worker-0] hidden token\n", job.logs()
    assert commands and "hidden" not in repr(commands), commands


globals()[sys.argv[1]]()
