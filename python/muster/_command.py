"""Runs the program `muster`, and turns its failures into exceptions."""

from __future__ import annotations

import functools
import re
import shutil
import subprocess
import sys
from importlib import metadata

from ._connection import Error


class CommandError(Error):
    """A command has failed. The message is its own."""

    def __init__(self, message: str, code: str | None = None) -> None:
        super().__init__(message)
        self.code = code
        """The code for `muster explain`, such as `M1004`, or `None`."""


class UsageError(CommandError):
    """An option or its value is invalid."""


class NotFoundError(CommandError):
    """The job, curve or file does not exist, or a later run has replaced the job."""


class UnreachableError(CommandError):
    """The coordinator cannot be reached or started."""


class JobFailedError(CommandError):
    """The job has ended without success."""


class WaitTimeoutError(CommandError):
    """The job has not ended in time. It goes on."""


NOT_FOUND = "M1005"
_ERRORS_BY_CODE = {NOT_FOUND: NotFoundError, "M5006": JobFailedError}
_ERRORS_BY_EXIT_CODE = {2: UsageError, 4: UnreachableError, 5: WaitTimeoutError}
_CODE = re.compile(r"^error\[(M\d{4})\]", re.MULTILINE)


def call(namespace: str | None, verb: str, *arguments: str) -> str:
    """Returns the output of a command, and passes on its warnings."""
    scope = [] if namespace is None else [f"--namespace={namespace}"]
    result = subprocess.run(
        [_program(), verb, *scope, *arguments],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        encoding="utf-8",
        errors="replace",
    )
    if result.returncode == 0:
        # A notebook shows what is written to this object, and not to the descriptor.
        sys.stderr.write(result.stderr)
        return result.stdout

    message = result.stderr.strip() or f"muster {verb} has exited with {result.returncode}"
    error = _ERRORS_BY_EXIT_CODE.get(result.returncode, CommandError)
    if found := _CODE.search(result.stderr):
        raise _ERRORS_BY_CODE.get(found[1], error)(message, found[1])
    raise error(message)


@functools.cache
def _program() -> str:
    # The wheel's program is not on the PATH unless its virtual environment is active.
    for wheel in metadata.distributions(name="muster-train"):
        for file in wheel.files or []:
            if file.name == "muster" and (program := shutil.which(str(file.locate()))):
                return program
    if program := shutil.which("muster"):
        return program
    raise Error("the program muster is not on the PATH; add it, or install Muster's wheel")
