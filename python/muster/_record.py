"""Stores the list of committed checkpoints beside their files, for the sidecar on Kubernetes.

Each generation has its own folder. A new generation creates its folder and then reads the newest
record; an old one writes its record and then looks for newer folders. So either the new generation
sees a commit, or the old one never reports it.
"""

from __future__ import annotations

import json
import os
import re
import sys
import threading
from contextlib import closing, suppress
from pathlib import Path

from ._connection import Connection, Error, Message
from ._folders import remove_folder
from ._shards import sync

_FOLDER = ".commits"
_FILE = "record.json"


class Record:
    def __init__(self, root: Path, generation: int) -> None:
        self._root, self._generation = root / _FOLDER, generation

    def serve(self, connection: Connection) -> None:
        """Sends the stored record, and starts a thread that stores the sidecar's updates."""
        try:
            connection.send({"loaded": self._take_over()})
        except Error:
            connection.close()
            raise
        threading.Thread(
            target=self._store_updates, args=[connection], name="muster-record", daemon=True
        ).start()

    def _store_updates(self, connection: Connection) -> None:
        with closing(connection), suppress(Error, OSError):
            while True:
                record = connection.receive()
                try:
                    self._store(record)
                except Error as error:
                    # The sidecar exits, which the training thread reports without the cause.
                    print(f"muster: {error}", file=sys.stderr, flush=True)
                    connection.send({"failed": str(error)})
                else:
                    connection.send({"stored": {}})

    def _take_over(self) -> Message:
        """Fences the earlier generations, and moves their last record to this one."""
        try:
            self._folder(self._generation).mkdir(parents=True, exist_ok=True)
            sync(self._root)
            sync(self._root.parent)
            generations = self._generations()
            record = self._load(generations)
        except (OSError, ValueError) as error:
            raise Error(
                f"cannot read the commit record in {self._root}: {error}; repair it, or delete "
                f"{self._root.parent} to start from the beginning"
            ) from error
        self._store(record)
        for generation in generations:
            if generation < self._generation:
                remove_folder(self._folder(generation))
        return record

    def _load(self, generations: list[int]) -> Message:
        for generation in sorted(generations, reverse=True):
            with suppress(FileNotFoundError):
                record: Message = json.loads((self._folder(generation) / _FILE).read_bytes())
                return record
        return {"kept": []}

    def _store(self, record: Message) -> None:
        folder = self._folder(self._generation)
        try:
            # The first check only gives a better message if the folder has been deleted.
            self._check_is_newest()
            with open(folder / f"{_FILE}.new", "w") as file:
                json.dump(record, file)
                file.flush()
                os.fsync(file.fileno())
            os.replace(file.name, folder / _FILE)
            sync(folder)
            self._check_is_newest()
        except OSError as error:
            raise Error(f"cannot write the commit record in {folder}: {error.strerror}") from error

    def _check_is_newest(self) -> None:
        newest = max(self._generations(), default=0)
        if newest > self._generation:
            raise Error(
                f"generation {newest} of the job has taken over {self._root.parent}, so "
                f"generation {self._generation} can commit nothing"
            )

    def _generations(self) -> list[int]:
        matches = [re.fullmatch(r"g(\d+)", name) for name in os.listdir(self._root)]
        return [int(match[1]) for match in matches if match]

    def _folder(self, generation: int) -> Path:
        return self._root / f"g{generation}"
