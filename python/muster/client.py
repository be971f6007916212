"""Submits jobs and reads their results. Each name is also in `muster`, as in `muster.run`.

    job = muster.run("python train.py", nodes=2)
    job.wait()
    losses = pandas.DataFrame(job.curves("loss"))

The calls run the program `muster`, so they use its login and its variables, such as
`MUSTER_SERVER`. Its warnings go to `sys.stderr`, and its failures raise a `CommandError`.
"""

from __future__ import annotations

import csv
import io
import json
import math
import os
import re
import shlex
import tempfile
from collections.abc import Mapping, Sequence
from datetime import datetime, timezone
from pathlib import Path
from typing import TypedDict

from ._command import (
    NOT_FOUND,
    CommandError,
    JobFailedError,
    NotFoundError,
    UnreachableError,
    UsageError,
    WaitTimeoutError,
    call,
)
from ._run_options import Option, Value, env_file, flags, word

__all__ = [
    "CommandError",
    "Job",
    "JobFailedError",
    "NotFoundError",
    "Point",
    "Run",
    "UnreachableError",
    "UsageError",
    "WaitTimeoutError",
    "run",
    "runs",
]

# `muster wait` always has a limit.
_MAX_WAIT_SECONDS = 10 * 365 * 24 * 3600
# The CSV file protects spreadsheets from names that look like formulas.
_FORMULA_ESCAPE = re.compile(r"^'(?=\s*[-=+@]|[\t\r])")


def run(
    command: str | Sequence[Value],
    *,
    env: Mapping[str, Value] | None = None,
    namespace: str | None = None,
    **options: Option,
) -> Job:
    """Submits a program as `muster run --detach` does, and returns its job.

    Args:
        command: The program and its arguments. A string is split into words; no shell runs it.
        env: Variables for the program. Everyone who may read the job sees them, so put a secret
            in `os.environ`, and pass its name: `secret="HF_TOKEN"`.
        namespace: The job's namespace. The default is that of the command.
        **options: The options of `muster run`, such as `name="first"` or `nproc_per_node=2`.
            `True` sets a switch, a list repeats an option, and `None` or `False` leaves it out.
    """
    words = shlex.split(command) if isinstance(command, str) else [word(one) for one in command]
    arguments = ["--detach", "--output=name", *flags(options)]
    # Other users can read a command line, but not this file.
    with tempfile.NamedTemporaryFile("w", encoding="utf-8") as file:
        if env:
            file.write(env_file(env))
            file.flush()
            arguments.append(f"--env-file={file.name}")
        name = call(namespace, "run", *arguments, "--", *words).strip()
    return Job(name, namespace=namespace)


def runs(name: str | None = None, *, namespace: str | None = None) -> list[Run]:
    """Returns the runs that `muster get runs` lists, newest first, as rows for pandas.

    `pandas.json_normalize(muster.runs())` gives each parameter, setting and metric a column.

    Args:
        name: A job name, such as `train`. The default is all.
        namespace: The namespace of the runs. The default is that of the command.
    """
    names = [] if name is None else [name]
    return [
        Run(
            name=item["run"] or item["name"],
            phase=item["phase"],
            created=datetime.fromtimestamp(item["createdMs"] / 1000, timezone.utc),
            seconds=None if item["durationMs"] is None else item["durationMs"] / 1000,
            command=shlex.join(item["command"]),
            directory=item["directory"],
            detail=item["detail"],
            parameters=item["parameters"],
            settings=item.get("settings", {}),
            uncertain_settings=item.get("uncertainSettings", []),
            metrics={key: float(value) for key, value in (item["metrics"] or {}).items()},
        )
        for item in json.loads(call(namespace, "get", "-ojson", "--", "runs", *names))["items"]
    ]


class Job:
    """One run of a job. It stays the same run when a later one takes the job's name.

    Args:
        name: `NAME`, `KIND/NAME`, or a run such as `train@2`.
        namespace: The job's namespace. The default is that of the command.
    """

    def __init__(self, name: str, *, namespace: str | None = None) -> None:
        target = name if "/" in name else f"jobs/{name}"
        found = json.loads(call(namespace, "explain", "--output=json", "--", target))
        self.name = str(found["name"]).partition("@")[0]
        """The name under which the job was submitted."""
        self.run = f"{self.name}@{found['runNumber']}" if found["runNumber"] else self.name
        """The name of this run, such as `train@2`, or the job's if the cluster cannot keep it."""
        self.namespace = str(found["namespace"])
        """The job's namespace."""
        self._uid = str(found["uid"])
        self._target = f"{found['kind'].lower()}/{self.run}"

    def __repr__(self) -> str:
        return f"Job({self.run!r}, namespace={self.namespace!r})"

    def wait(self, timeout: float | None = None) -> None:
        """Waits until the job has succeeded. An interrupt ends only the wait.

        Args:
            timeout: Seconds to wait, rounded up to at least 1. By default, there is no limit.

        Raises:
            JobFailedError: The job has failed.
            WaitTimeoutError: The time is up.
        """
        seconds = _MAX_WAIT_SECONDS if timeout is None else min(timeout, _MAX_WAIT_SECONDS)
        self._read("wait", self._target, f"--timeout={max(1, math.ceil(seconds))}")

    def logs(self, *replicas: str, tail: int | None = None) -> str:
        """Returns the output since the last restart, as `muster logs` prints it.

        Args:
            *replicas: Replicas such as `worker-0`. The default is all.
            tail: How many of each replica's last lines to return. The default is all.
        """
        return self._read("logs", *flags({"tail": tail}), "--", self._target, *replicas)

    def curves(self, *names: str) -> list[Point]:
        """Returns every point so far of the named curves, or of all, as rows for pandas.

        Raises:
            NotFoundError: The job has no curves, or lacks one of the names.
            CommandError: Some points are missing, for example because a node does not answer.
        """
        text = self._read("curves", "--csv", "--", self._target, *names)
        return [
            Point(
                job=self.run,
                name=_FORMULA_ESCAPE.sub("", row["name"]),
                axis=row["axis"],
                step=int(row["step"]),
                value=float(row["value"]),
                wall_time=float(row["wall_time"]) if row["wall_time"] else None,
            )
            for row in csv.DictReader(io.StringIO(text))
        ]

    def download(self, path: str | None = None, *, to: str | os.PathLike[str] = ".") -> Path:
        """Copies files of the job as `muster cp` does, and returns the path of the copy.

        Args:
            path: A file or folder in the job's working directory. The default is all outputs.
            to: An existing directory, or the name of the copy.
        """
        source = f"job://{self.run}" if path is None else f"{self._target}:{path}"
        # A relative path with a colon would name a job.
        copied = self._read("cp", "--output=json", source, str(Path(to).absolute()))
        return Path(json.loads(copied)["to"])

    def delete(self) -> None:
        """Stops the job, and deletes it with its logs, curves and outputs."""
        self._require_same_job()
        call(self.namespace, "delete", self._target)

    def _read(self, verb: str, *arguments: str) -> str:
        # Commands take names, and another run can take that of a deleted one.
        self._require_same_job()
        output = call(self.namespace, verb, *arguments)
        self._require_same_job()
        return output

    def _require_same_job(self) -> None:
        if Job(self._target, namespace=self.namespace)._uid != self._uid:
            message = f"{self.run} has been deleted, and another run has its name"
            raise NotFoundError(message, NOT_FOUND)


class Point(TypedDict):
    """A point of a curve, with the keys `job`, `name`, `axis`, `step`, `value` and `wall_time`.

    `wall_time` is in seconds since 1970, and `None` for a point from a summary.
    """

    job: str
    name: str
    axis: str
    step: int
    value: float
    wall_time: float | None


class Run(TypedDict):
    """A run, with the keys `name`, `phase`, `created`, `seconds`, `command`, `directory`, `detail`.

    `seconds` is `None` if it never started, and `detail` is the reason for a failure. `parameters`
    has the options of its command, and `metrics` the last values of its curves. `settings` has the
    values that differ between runs: those that it parsed, and those of files, by `PATH:KEY`.
    `uncertain_settings` names those of which it may have read another version. A run that the
    cluster no longer has lacks its settings, and the number in its name.
    """

    name: str
    phase: str
    created: datetime
    seconds: float | None
    command: str
    directory: str
    detail: str
    parameters: dict[str, str]
    settings: dict[str, object]
    uncertain_settings: list[str]
    metrics: dict[str, float]
