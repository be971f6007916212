"""Stops a standby whose imports would disturb the generation that is still running."""

from __future__ import annotations

import os
import sys

from .process import open_descriptors

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, NoReturn


class Guard:
    """Checks Python's audit events, which precede the operations that they describe."""

    def __init__(self, own_folders: list[str], give_up: Callable[[str], NoReturn]) -> None:
        self._own_folders = [os.path.abspath(folder) for folder in own_folders]
        self._directory = os.getcwd()
        self._program = sys.argv[0]
        self._give_up = give_up

    def check(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "os.exec" or (event == "subprocess.Popen" and self._is_own_call(arguments[1])):
            self._give_up("an import starts the program again")
        elif event == "exec" and self._is_own_module(getattr(arguments[0], "co_filename", "")):
            self._give_up(f"a package imports the program's {arguments[0].co_filename}")
        elif event == "open" and is_opened_for_writing(arguments):
            path = os.path.abspath(os.fsdecode(arguments[0]))
            if self._is_output(path):
                self._give_up(f"an import writes {path}")

    def _is_own_call(self, command: Any) -> bool:
        is_script = not self._program.startswith("-")
        return is_script and isinstance(command, (list, tuple)) and self._program in command

    def _is_own_module(self, path: str) -> bool:
        others = {os.path.abspath(folder) for folder in sys.path}.difference(self._own_folders)
        is_own = any(path.startswith(f"{folder}/") for folder in self._own_folders)
        return is_own and not any(path.startswith(f"{folder}/") for folder in others)

    def _is_output(self, path: str) -> bool:
        """Whether a file is in the job's directory, and not in a hidden folder or a cache."""
        if not path.startswith(f"{self._directory}/"):
            return False
        inner = path.removeprefix(self._directory)
        return "/." not in inner and "/__pycache__/" not in inner


def is_opened_for_writing(arguments: tuple[Any, ...]) -> bool:
    """Takes the arguments of the audit event `open`."""
    path, _, flags = arguments
    return not isinstance(path, int) and bool(flags & (os.O_WRONLY | os.O_RDWR))


def held_resource() -> str | None:
    """Describes what this process holds and a waiting standby must not."""
    if any(path.startswith(("/dev/nvidia", "/dev/kfd")) for path in open_descriptors().values()):
        return "opens a GPU, which the running job needs"
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return None
    return "leaves a process running"
