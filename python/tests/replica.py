"""A replica's folder with the hooks, as the shim installs it, and the socket for their reports."""

import json
import os
import shutil
import socket
import time
from pathlib import Path

PACKAGE = Path(__file__).parents[1] / "_muster_hooks"


class Replica:
    """Switches on the observers of the training, of its settings and of the files in `project`."""

    def __init__(self, root):
        self.project = root.resolve() / "project"
        self.folder = root / "training"
        self.opened = self.folder / "opened"
        self.project.mkdir()
        self.opened.mkdir(parents=True)
        shutil.copytree(PACKAGE, self.folder / PACKAGE.name)
        shutil.copy(PACKAGE / "sitecustomize.py", self.folder)
        (self.folder / "observed").touch()
        (self.folder / "settings").touch()
        (self.opened / "scope").write_text(f"{time.time_ns()}\0.py .json\0{self.project}")
        (self.opened / "journal").touch()

        self._listener = socket.socket(socket.AF_UNIX)
        # The address of a socket is too short for some temporary folders.
        descriptor = os.open(self.folder, os.O_PATH)
        self._listener.bind(f"/proc/self/fd/{descriptor}/socket")
        os.close(descriptor)
        self._listener.listen()
        self._listener.setblocking(False)
        self.variables = {
            "PYTHONPATH": str(self.folder),
            "MUSTER_SOCKET": str(self.folder / "socket"),
        }

    def messages(self):
        """Returns what the processes that have ended have sent, by the kind of message."""
        found = {}
        with self._listener:
            while True:
                try:
                    connection, _ = self._listener.accept()
                except BlockingIOError:
                    return found
                with connection, connection.makefile() as lines:
                    for line in lines:
                        [(kind, content)] = json.loads(line).items()
                        found.setdefault(kind, []).append(content)
