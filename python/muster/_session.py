"""The session of one training process: joining the job, reporting steps and pausing."""

from __future__ import annotations

import math
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

from . import _process_groups
from ._connection import Connection, Error, Interrupted, Message
from ._copier import Copier, needs_replication
from ._description import describe_training, mark_finished, read_description
from ._diagnosis import report, report_exceptions, serve_stacks
from ._earlier_run import has_earlier_run, inherited_checkpoint, world_size_warning
from ._early_signal import survive_early_signal
from ._folders import CheckpointId, Folders
from ._mounts import is_deleted_with_pod, is_deleted_with_replica
from ._new_checkpoint import NewCheckpoint
from ._ranks import Ranks
from ._record import Record
from ._saver import Saver
from ._selection import Selection
from ._shards import Checkpoint, sync, verify

_MAX_KEEP = 100
_PROTOCOL_VERSION = 1
_MOUNT_TIMEOUT_SECONDS = 60
# Only set on Kubernetes, where a sidecar takes the place of the shim.
_RECORD_SOCKET = "MUSTER_RECORD_SOCKET"
_ALLOW_EPHEMERAL = "MUSTER_ALLOW_EPHEMERAL_CHECKPOINTS"
# As in `parse_switch` of muster-model.
_ON_WORDS = ("1", "true", "yes", "on")


class Session:
    """`is_automatic` is true for the session of `--auto-resume`, which the script does not know."""

    def __init__(self, folder: Path, settings: Message, *, is_automatic: bool = False) -> None:
        self.should_save = False
        self.is_automatic = is_automatic
        self._give = "set MUSTER_CHECKPOINT_FOLDER to" if is_automatic else "give muster.init()"
        self._upload_option = "set MUSTER_CHECKPOINT_UPLOAD" if is_automatic else "`upload`"
        self._settings = settings
        self._folders = Folders(folder)
        self.ranks = Ranks()
        self.saver = Saver(self._folders, self.ranks, settings)
        self._generation = int(os.environ.get("MUSTER_GENERATION", "0"))
        self._connection: Connection | None = None
        self._watcher: Connection | None = None
        self.selection: Selection | None = None
        self._last_step = 0
        self._has_warned_of_steps = False
        self._upload: str | None = None
        self._copier: Copier | None = None
        self._groups_destroyed = threading.Event()

    @property
    def folder(self) -> Path:
        """The folder of this training's checkpoints."""
        return self._folders.root

    @property
    def is_connected(self) -> bool:
        return self._connection is not None

    def join(self, name: str | None, ranks: Ranks | None = None) -> Checkpoint | None:
        settings, path = self._settings, os.environ.get("MUSTER_SOCKET")
        if path is None:
            return None
        self.ranks = ranks = ranks or Ranks.from_environment()
        survive_early_signal()
        self.selection = selection = Selection(path, ranks, name, self._folders.root)
        selection.request(settings["timeout"], may_read=not self.is_automatic)
        if selection.is_reader:
            # The limits of a reader must not delete what the training has kept.
            settings = {**settings, "keep": _MAX_KEEP, "max_bytes": None}
        job = selection.folder_name
        self._folders = Folders(selection.root(has_upload=bool(settings["upload"])))
        self._connection = connection = Connection(path)
        timeout = settings["timeout"] / 1000
        is_in_pod = _RECORD_SOCKET in os.environ
        if is_in_pod:
            self._prepare_in_pod(timeout)
        self._upload = settings["upload"] and f"{settings['upload']}/{job}"
        is_local = settings["replicate"] or needs_replication(self._folders.root)
        replicate = is_local and not self._upload
        settings = {**settings, "replicate": replicate}
        found = None
        if selection.must_search and ranks.rank == 0:
            found = self._search(selection, timeout, has_copier=bool(self._upload or replicate))
        if self._upload or replicate:
            self._start_copier(connection, timeout)
        if replicate and os.environ["MUSTER_GANG_SIZE"] == "1":
            self._warn(
                f"checkpoints stay on {os.environ['MUSTER_NODE']}; to resume after the loss of "
                f"that node, {self._give} a shared folder, or {self._upload_option}"
            )
        hello = {
            "version": _PROTOCOL_VERSION,
            "rank": ranks.rank,
            "local_size": ranks.local_size,
            "settings": {**settings, "folder": str(self._folders.root), "upload": self._upload},
            "found": found,
        }
        report_exceptions(connection)
        reply = connection.call({"hello": hello})
        self.saver = Saver(self._folders, ranks, {**settings, "upload": self._upload})
        if reply["reply"] == "unavailable":
            self._warn(
                "checkpoints are neither committed nor resumed: the job's replicas do not all run "
                "at once"
            )
            self._connection = None
            return None
        self._watcher = Connection(path)
        serve_stacks(self._watcher, ranks.rank, self._interrupt)
        if reply["reply"] == "verify":
            self._wait_for_folder(self._folders.has_checkpoints, timeout)
        self._create_root(timeout)
        if not (self._upload or is_in_pod) and is_deleted_with_replica(self._folders.root):
            self._warn(
                f"{self._folders.root.parent} is deleted with this replica, so the job cannot "
                f"resume from it; {self._give} a folder that lasts, such as a volume or an "
                f"output artifact of a step, or {self._upload_option}"
            )
        if selection.must_search and ranks.rank == 0 and self._copier:
            # By now, the copier has also asked the other nodes and the storage.
            self._check_writer(selection)
        while reply["reply"] == "verify":
            reply = connection.call(self._verify(reply))
        self.saver.connect(connection, Connection(path), self._generation)
        if (ranks.local_rank if self._copier else ranks.rank) == 0:
            selection.on_finished = lambda: mark_finished(self._folders)
        return self._resume(reply, selection)

    def _search(self, selection: Selection, timeout: float, *, has_copier: bool) -> Message | None:
        # Few programs get here, so the others do not wait for this import.
        from ._inventory import take_inventory

        if selection.has_checkpoints and not has_copier:
            self._wait_for_folder(self._folders.has_checkpoints, timeout)
        self._create_root(timeout)
        self._check_writer(selection)
        return None if has_copier else take_inventory(self._folders, self.ranks.size)

    def _check_writer(self, selection: Selection) -> None:
        from ._inventory import check_writer

        check_writer(
            self._folders.root,
            describe_training(selection, self.ranks.size)["training"],
            is_known=selection.has_checkpoints,
            is_command_of_job=selection.is_command_of_job(),
        )

    def _resume(self, reply: Message, selection: Selection) -> Checkpoint | None:
        latest = CheckpointId(**reply["checkpoint"]) if reply["checkpoint"] else None
        self.saver.description = describe_training(selection, self.ranks.size)
        self.saver.resume_from(latest, [CheckpointId(**fields) for fields in reply["kept"]])
        resume = (
            Checkpoint(latest.step, self._folders.publish(latest))
            if latest
            else inherited_checkpoint(self.saver.description, self.ranks)
        )

        # The shim set these before verification, which may have chosen an older checkpoint.
        if resume:
            self._last_step = resume.step
            os.environ["MUSTER_RESUME_DIR"] = str(resume.folder)
            os.environ["MUSTER_RESUME_STEP"] = str(resume.step)
            self._warn_if_from_other_command(resume, selection)
            return resume
        os.environ.pop("MUSTER_RESUME_DIR", None)
        os.environ.pop("MUSTER_RESUME_STEP", None)

        if self.ranks.rank == 0 and not self.is_automatic:
            self._announce_new_training(selection)
        return None

    def _warn_if_from_other_command(self, resume: Checkpoint, selection: Selection) -> None:
        if self.ranks.rank != 0 or selection.identity["name"]:
            return

        # The description is no part of what was verified.
        with suppress(OSError, ValueError):
            earlier = read_description(resume.folder)
            if not earlier:
                return

            training = earlier["training"]
            command = selection.identity["command"]
            verb = "reads" if selection.is_reader else "continues from"
            if training["command"] != command:
                self._warn(f"`{command}` {verb} step {resume.step} of `{training['command']}`")
            elif training["variablesDigest"] != selection.identity["variables_digest"]:
                self._warn(
                    f"`{command}` {verb} step {resume.step}, although a script or wrapper has set "
                    "other variables than before"
                )

    def _announce_new_training(self, selection: Selection) -> None:
        command = selection.identity["command"]
        if selection.others:
            others = ", ".join(f"`{other}`" for other in selection.others)
            self._warn(
                f"`{command}` is a new training of the job, and starts from the beginning in "
                f"{self._folders.root}; to share the checkpoints of {others}, both need the same "
                "`name` in muster.init()"
            )

        # Only its end shows that a program is no training, but an evaluation of another one.
        if (selection.others or has_earlier_run()) and not selection.identity["name"]:
            selection.error_unless_trained = (
                f"`{command}` got no checkpoint from muster.init() and has not trained, so its "
                "results may come from untrained weights; to give it those of another training of "
                "the job, pass the same `name` to muster.init() in both, or else a name of its own"
            )

    def _record_training(self) -> None:
        if not self.selection:
            return
        if self.selection.is_reader:
            raise Error(
                f"`{self.selection.identity['command']}` got the checkpoint of another program "
                "to read, but trains; pass a `name` to muster.init(): the same in both programs to "
                "continue that training, or else a name of its own"
            )
        self.selection.error_unless_trained = None

    def save(self, step: int) -> Iterator[NewCheckpoint]:
        self._record_training()
        self.should_save = False
        return self.saver.save(step)

    def close(self) -> None:
        """Frees the rank, so that this process can join again."""
        if self.selection:
            self.selection.close()

    def leave(self) -> None:
        """Ends this training within a process that goes on to another one."""
        self.saver.wait()
        if self._copier:
            self._copier.flush_and_close()
        self.saver.close(timeout=0)
        for connection in filter(None, [self._connection, self._watcher]):
            connection.shut_down()
        self.close()

    def set_interval(self, seconds: float) -> None:
        """Changes `every`, from the next checkpoint on."""
        if self._connection:
            self._connection.send({"every": math.ceil(seconds * 1000)})

    def step(self, number: int, values: dict[str, str]) -> None:
        if not self._connection:
            return
        self._record_training()
        if number < self._last_step and not self._has_warned_of_steps:
            self._has_warned_of_steps = True
            self._warn(
                f"step {number} follows step {self._last_step}. Steps have to count up across "
                "epochs and restarts, or checkpoints may be neither requested nor committed; "
                "pass the total number of steps to muster.step() and muster.checkpoint()"
            )
        self._last_step = number
        reply = self._connection.call({"step": {"step": number, "values": values}})
        self.should_save = reply["save"]
        self.saver.should_stop |= reply["stop"]

    def should_stop(self) -> bool:
        if self.saver.is_stopping:
            self.saver.wait()
        return self.saver.should_stop

    def _interrupt(self) -> None:
        """Releases the training thread from waits that depend on a rank that has failed."""
        self.saver.abandon()
        _process_groups.abort(self._groups_destroyed)

    def report_failure(self, error: Exception) -> bool:
        """Fails the generation. Returns whether this process should pause for the next one."""
        if self._connection:
            report(self._connection, error)
            self.saver.wait()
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
        self.saver.close(timeout=self._settings["pause_within"] / 1000 / 2)
        if self._copier:
            self._copier.close()
        _process_groups.destroy(self._groups_destroyed)
        reply = self._connection.call({"paused": {}})
        self._connection.close()
        self.close()
        if reply["reply"] != "adopt":
            raise SystemExit(1)
        os.environ.update(reply["environment"])
        self._warn(f"this process goes on in generation {os.environ['MUSTER_GENERATION']}")

    def _prepare_in_pod(self, timeout: float) -> None:
        """Must run before `hello`, whose reply waits until the sidecar has the commit record."""
        root = self._folders.root
        advice = f"{self._give} a folder on a volume that all pods of the job share"
        if self._settings["upload"]:
            raise Error(f"`upload` is not available on Kubernetes; {advice}")
        is_allowed = os.environ.get(_ALLOW_EPHEMERAL, "").strip().lower() in _ON_WORDS
        # The record would be lost with the files, so a restart would silently begin at step 0.
        if is_deleted_with_pod(root) and not is_allowed:
            raise Error(
                f"{root.parent} is deleted with this pod, so the job could not resume from it; "
                f"{advice}, such as a PersistentVolumeClaim, or set {_ALLOW_EPHEMERAL}=1"
            )
        if os.environ["MUSTER_RANK"] == "0" and self.ranks.local_rank == 0:
            self._create_root(timeout)
            Record(root, self._generation).serve(Connection(os.environ[_RECORD_SOCKET]))

    def _start_copier(self, connection: Connection, timeout: float) -> None:
        """Must run before `hello`, whose reply waits until the copier has fetched the files."""
        ranks = self.ranks
        if ranks.local_rank == 0:
            self._create_root(timeout)
            setup = {
                "socket": os.environ["MUSTER_SOCKET"],
                "node": os.environ["MUSTER_NODE"],
                "folder": str(self._folders.root),
                "upload": self._upload,
                "ranks": {"start": ranks.rank, "end": ranks.rank + ranks.local_size},
                "world_size": ranks.size,
            }

            def before_exit() -> None:
                self.saver.wait()
                # Disconnect, so that waiting for the last upload is not taken for a hang.
                connection.close()

            self._copier = Copier(setup, timeout, before_exit)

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
        advice = f"{self._give} a folder that the job can write to"
        try:
            root.mkdir(parents=True, exist_ok=True)
            sync(root.parent)
        except OSError as error:
            raise Error(f"cannot make {root}: {error.strerror}; {advice}") from error
        if not os.access(root, os.W_OK):
            raise Error(f"{root} is read-only; {advice}")

    def _verify(self, order: Message) -> Message:
        folder = self._folders.publish(CheckpointId(**order["checkpoint"]))
        if order["shards"] != self.ranks.size and self.ranks.rank == 0:
            self._warn(world_size_warning(folder, order["shards"], self.ranks))
        indices = range(self.ranks.rank, order["shards"], self.ranks.size)
        try:
            return {"done": asdict(verify(folder, indices))}
        except Error as error:
            return {"failed": str(error)}

    def _warn(self, text: str) -> None:
        self.ranks.warn(text)
