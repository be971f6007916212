"""The session of one training process: joining the job, reporting steps and saving checkpoints."""

from __future__ import annotations

import os
import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

from . import _process_groups
from ._connection import Connection, Error, Interrupted, Message
from ._copier import Copier
from ._diagnosis import describe, report, report_exceptions, serve_stacks
from ._folders import CheckpointId, Folders
from ._shards import (
    MANIFESTS,
    Checkpoint,
    NewCheckpoint,
    add_files,
    check_written,
    discard,
    is_disk_full,
    seal,
    sync,
    verify,
)

_PROTOCOL_VERSION = 1
_MOUNT_TIMEOUT_SECONDS = 60
# Bounds the disk usage of a job whose checkpoints are aborted again and again.
_MAX_UNCOMMITTED = 3


@dataclass(frozen=True)
class Ranks:
    """This process's rank and the number of processes, in the job and in its replica."""

    rank: int = 0
    size: int = 1
    local_rank: int = 0
    local_size: int = 1

    @staticmethod
    def from_environment() -> Ranks:
        torch_variables = ["RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE"]
        if all(name in os.environ for name in torch_variables):
            return Ranks(*(int(os.environ[name]) for name in torch_variables))
        return Ranks(int(os.environ["MUSTER_RANK"]), int(os.environ["MUSTER_GANG_SIZE"]))


class Session:
    def __init__(self, folder: Path) -> None:
        self.should_save = False
        self.should_stop = False
        self._folders = Folders(folder)
        self._ranks = Ranks()
        self._generation = int(os.environ.get("MUSTER_GENERATION", "0"))
        self._connection: Connection | None = None
        self._committed_step: int | None = None
        self._uncommitted: list[Path] = []
        self._upload: str | None = None
        self._copier: Copier | None = None
        self._groups_destroyed = threading.Event()

    def join(self, settings: Message) -> Checkpoint | None:
        path = os.environ.get("MUSTER_SOCKET")
        if path is None:
            if "MUSTER_JOB_UID" in os.environ:
                self._warn("checkpoints are neither committed nor resumed: upgrade the agent")
            return None
        self._ranks = ranks = Ranks.from_environment()
        job = f"{os.environ['MUSTER_JOB']}-{os.environ['MUSTER_JOB_UID'][:8]}"
        self._folders = Folders(self._folders.root / job)
        self._connection = connection = Connection(path)
        timeout = settings["timeout"] / 1000
        self._upload = settings["upload"] and f"{settings['upload']}/{job}"
        self._start_copier(connection, timeout)
        hello = {
            "version": _PROTOCOL_VERSION,
            "rank": ranks.rank,
            "local_size": ranks.local_size,
            "settings": {**settings, "folder": str(self._folders.root), "upload": self._upload},
        }
        report_exceptions(connection)
        reply = connection.call({"hello": hello})
        if reply["reply"] == "unavailable":
            self._warn(
                "checkpoints are neither committed nor resumed: a member of the coordinator is "
                "older than 0.2, or the job's replicas do not all run at once"
            )
            self._connection = None
            return None
        serve_stacks(
            Connection(path), ranks.rank, lambda: _process_groups.abort(self._groups_destroyed)
        )
        if reply["reply"] == "verify":
            self._wait_for_folder(self._folders.has_checkpoints, timeout)
        self._create_root(timeout)
        while reply["reply"] == "verify":
            reply = connection.call(self._verify(reply))
        latest = CheckpointId(**reply["checkpoint"]) if reply["checkpoint"] else None
        current = CheckpointId(self._generation, 0)
        if ranks.local_rank == 0:
            kept = [CheckpointId(**fields) for fields in reply["kept"]]
            for folder in self._folders.uncommitted_since(kept, before=current):
                self._retain_uncommitted(folder)
        self._sync_folders(reply, latest, before=current)
        if latest:
            # The shim set these before verification, which may have chosen an older checkpoint.
            os.environ["MUSTER_RESUME_DIR"] = str(self._folders.publish(latest))
            os.environ["MUSTER_RESUME_STEP"] = str(latest.step)
        return Checkpoint(latest.step, self._folders.publish(latest)) if latest else None

    def step(self, number: int, values: dict[str, str]) -> None:
        if self._connection:
            reply = self._connection.call({"step": {"step": number, "values": values}})
            self.should_save, self.should_stop = reply["save"], reply["stop"]

    def save(self, step: int) -> Iterator[NewCheckpoint]:
        self.should_save = False
        connection, checkpoint = self._connection, CheckpointId(self._generation, step)
        if connection is None:
            yield NewCheckpoint(step, self._folders.root / f"step-{step:08}")
            return
        if connection.call({"begin": step})["checkpoint"] is None:
            new = NewCheckpoint(step, self._folders.unused(checkpoint))
            self._retain_uncommitted(new._folder)
            yield new
            self._finish_repeated_save(new, checkpoint)
            return
        new = NewCheckpoint(step, self._folders.staging(checkpoint))
        try:
            yield new
            check_written(new, self._ranks.rank)
            shards = seal(
                new, self._ranks.rank, self._ranks.size, is_shared_folder=not self._upload
            )
        except BaseException as error:
            if is_disk_full(error, self._folders.root):
                # Without this space, no later checkpoint could be committed either.
                discard(new)
                self._delete_uncommitted(keep=0)
            self._retain_uncommitted(new._folder)
            connection.call({"failed": describe(error)})
            raise
        reply = connection.call({"done": asdict(shards)})
        if reply["reply"] == "committed":
            if self._committed_step is None and not self._upload:
                self._warn_unless_shared(checkpoint)
            new.committed, self._committed_step, self.should_stop = True, step, reply["stop"]
            self._uncommitted.clear()
            self._sync_folders(reply, checkpoint, before=checkpoint)
        elif reply["reply"] == "aborted":
            self._retain_uncommitted(new._folder)
            self._warn(
                f"the checkpoint of step {step} is aborted: {reply['why']}; "
                f"its files stay in {new._folder} until a later checkpoint is committed",
                in_every_process=bool(shards.bytes),
            )
        else:
            self._warn(f"step {step} is not committed yet: the coordinator does not answer")

    def _finish_repeated_save(self, new: NewCheckpoint, checkpoint: CheckpointId) -> None:
        """Handles a block whose step is not above the previous one, and so has no barrier."""
        step, location = new.step, new._folder
        if self._committed_step != step:
            problem = "this step or a later one was saved before"
        else:
            committed = self._folders.publish(checkpoint)
            check_written(new, self._ranks.rank, committed)
            conflicts, has_added = add_files(new, committed)
            if conflicts:
                problem = f"its checkpoint already has another version of {', '.join(conflicts)}"
            elif has_added and self._upload:
                problem, location = "files that are added to a checkpoint stay local", committed
            else:
                new.committed = True
                return
        self._warn(
            f"step {step} is not committed: {problem}. The new files are in {location}; "
            "pass a higher step to muster.checkpoint() to commit them",
            in_every_process=bool(new._own),
        )

    def _retain_uncommitted(self, folder: Path) -> None:
        """Records a folder that will never be committed, and limits how many of them are kept."""
        if folder not in self._uncommitted:
            self._uncommitted.append(folder)
        self._delete_uncommitted(keep=_MAX_UNCOMMITTED)

    def _delete_uncommitted(self, keep: int) -> None:
        while len(self._uncommitted) > keep:
            shutil.rmtree(self._uncommitted.pop(0), ignore_errors=True)

    def report_failure(self, error: Exception) -> bool:
        """Fails the generation. Returns whether this process should pause for the next one."""
        if self._connection:
            report(self._connection, error)
            try:
                self._connection.call({"broken": {}})
            except Interrupted:
                return True
            except (Error, OSError):
                pass
        return False

    def pause(self) -> None:
        """Leaves the generation, and returns with the variables of the next one."""
        assert self._connection
        if self._copier:
            self._copier.close()
        _process_groups.destroy(self._groups_destroyed)
        reply = self._connection.call({"paused": {}})
        self._connection.close()
        if reply["reply"] != "adopt":
            raise SystemExit(1)
        os.environ.update(reply["environment"])
        self._warn(f"this process goes on in generation {os.environ['MUSTER_GENERATION']}")

    def _start_copier(self, connection: Connection, timeout: float) -> None:
        """Must run before `hello`, whose reply waits until the copier has fetched the files."""
        ranks = self._ranks
        if self._upload and ranks.local_rank == 0:
            self._create_root(timeout)
            setup = {
                "socket": os.environ["MUSTER_SOCKET"],
                "node": os.environ["MUSTER_NODE"],
                "folder": str(self._folders.root),
                "upload": self._upload,
                "ranks": {"start": ranks.rank, "end": ranks.rank + ranks.local_size},
                "world_size": ranks.size,
            }
            # Disconnect first, so that waiting for the last upload is not taken for a hang.
            self._copier = Copier(setup, timeout, before_exit=connection.close)

    def _wait_for_folder(self, is_ready: Callable[[], bool], timeout: float) -> None:
        """A node may start replicas before it has mounted its file systems."""
        if not is_ready():
            seconds = min(timeout, _MOUNT_TIMEOUT_SECONDS)
            self._warn(f"{self._folders.root} is missing or empty; waiting up to {seconds:g} s")
            deadline = time.monotonic() + seconds
            while not is_ready() and time.monotonic() < deadline:
                time.sleep(0.2)

    def _create_root(self, timeout: float) -> None:
        """Creates the folder at the start, so that a wrong path does not cost hours of training."""
        self._wait_for_folder(lambda: not self._folders.is_missing(), timeout)
        root = self._folders.root
        advice = "give muster.init() a folder that the job can write to"
        try:
            root.mkdir(parents=True, exist_ok=True)
            sync(root.parent)
        except OSError as error:
            raise Error(f"cannot make {root}: {error.strerror}; {advice}") from error
        if not os.access(root, os.W_OK):
            raise Error(f"{root} is read-only; {advice}")

    def _verify(self, order: Message) -> Message:
        folder = self._folders.publish(CheckpointId(**order["checkpoint"]))
        # The gang that wrote the checkpoint may have had another size.
        indices = range(self._ranks.rank, order["shards"], self._ranks.size)
        try:
            return {"done": asdict(verify(folder, indices))}
        except Error as error:
            return {"failed": str(error)}

    def _sync_folders(
        self, reply: Message, latest: CheckpointId | None, before: CheckpointId
    ) -> None:
        # One process in each replica does this, because the nodes may not share the folder.
        if self._ranks.local_rank == 0:
            if latest:
                self._folders.publish(latest)
                self._folders.point_latest_at(latest)
            kept = [CheckpointId(**fields) for fields in reply["kept"]]
            self._folders.prune(kept, before, spare=self._uncommitted)

    def _warn_unless_shared(self, checkpoint: CheckpointId) -> None:
        if not (self._folders.publish(checkpoint) / MANIFESTS / "0.json").exists():
            self._warn(
                f"this node does not see what rank 0 has written to {self._folders.root}, so the "
                "job may be unable to resume; give muster.init() a shared folder, or `upload`"
            )

    def _warn(self, text: str, *, in_every_process: bool = False) -> None:
        if in_every_process or self._ranks.local_rank == 0:
            print(f"muster: {text}", file=sys.stderr, flush=True)
