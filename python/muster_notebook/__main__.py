"""Prepares the home directory, and restarts the server whenever it ends. Kernels live on."""

from __future__ import annotations

import gc
import os
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path
from types import FrameType
from typing import NoReturn

from . import _home

# A server that keeps ending this soon is left to Muster, which reports its last lines.
MIN_UPTIME_SECONDS = 10
MAX_QUICK_EXITS = 3


def serve(runtime: Path) -> NoReturn:
    """Runs the server in a forked process."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    code = 0
    # jsonschema would spend seconds on grammars for the format "iri", which Jupyter does not use.
    sys.modules["rfc3987_syntax"] = None  # type: ignore[assignment]
    try:
        gc.disable()
        from . import _server

        # What the imports have created stays, so collections need not walk through it.
        gc.freeze()
        gc.enable()
        _server.run(runtime, sys.argv[1:])
    except SystemExit as error:
        code = error.code if isinstance(error.code, int) else 1
    except BaseException:
        traceback.print_exc()
        code = 1
    sys.stderr.flush()
    os._exit(code)


def stop(_signal: int, _frame: FrameType | None) -> NoReturn:
    # Muster stops the server and the kernels with the rest of the container.
    sys.exit(0)


def supervise(runtime: Path) -> int:
    quick_exits = 0
    while quick_exits < MAX_QUICK_EXITS:
        started = time.monotonic()
        server = os.fork()
        if server == 0:
            serve(runtime)
        code = os.waitstatus_to_exitcode(os.waitpid(server, 0)[1])
        # A signal comes from outside, and says nothing about the server's health.
        is_quick = code >= 0 and time.monotonic() - started < MIN_UPTIME_SECONDS
        quick_exits = quick_exits + 1 if is_quick else 0
        print(f"JupyterLab has ended with status {code}.", file=sys.stderr, flush=True)
    return 1


def main() -> int:
    signal.signal(signal.SIGTERM, stop)
    # The paths of the kernels' sockets must be short.
    with tempfile.TemporaryDirectory(prefix="notebook-", dir="/tmp") as runtime:
        try:
            _home.prepare(Path.home(), Path(runtime))
        except OSError as error:
            print(
                f"The home directory {Path.home()} cannot be written ({error.strerror}); mount a"
                " volume there that is not read-only and that the notebook's account may write to.",
                file=sys.stderr,
            )
            return 1
        return supervise(Path(runtime))


if __name__ == "__main__":
    sys.exit(main())
