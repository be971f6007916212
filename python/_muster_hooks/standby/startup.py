"""Decides what a new Python process is: a planner, a standby interpreter, or an ordinary start.

The program must not notice this code. It therefore uses few modules, and removes them from
`sys.modules` before anything of the program runs.
"""

from __future__ import annotations

import os
import sys

from .. import forget_modules, hold_work
from . import client, interpreter, observer
from .connections import FOLDER

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

# The shim starts `python -c "" muster-standby RECORD FILE ARGUMENT...` for each standby.
PLANNER_ARGUMENTS = ["-c", "muster-standby"]


def start(earlier_modules: set[str], finish_startup: Callable[[], None]) -> None:
    """Returns when this process is to run its program."""
    if sys.argv[:2] == PLANNER_ARGUMENTS:
        from .planner import become_standby

        become_standby(sys.argv[2], sys.argv[3], sys.argv[4:])

    plan_file = f"{FOLDER}/{os.getpid()}.plan"
    if not os.path.exists(plan_file):
        try:
            client.hand_over()
        finally:
            observer.start(earlier_modules, finish_startup)
        return

    try:
        standby = interpreter.Standby(plan_file)
        forget_modules(earlier_modules)
        release_work = hold_work()
        standby.run(finish_startup)
        release_work()
    except BaseException:
        # Python would go on to run the program.
        os._exit(1)
