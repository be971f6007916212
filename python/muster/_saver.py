"""Saves and pins the checkpoints of one process, and deletes those that are no longer kept."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from pathlib import Path

from . import _background
from ._connection import Connection, Error, Interrupted, Message
from ._description import mark_pin, write_description
from ._diagnosis import describe
from ._folders import MANIFESTS, CheckpointId, Folders, remove_folder
from ._new_checkpoint import NewCheckpoint
from ._ranks import Ranks
from ._shards import Shards, ShardWriter, discard, is_disk_full
from ._space import disk_full_advice, space_warning

# A smaller shard is hashed so quickly that its block can wait for the commit.
_MIN_BACKGROUND_BYTES = 32 << 20
# `keep` also limits the uncommitted folders, but never to fewer than this.
_MIN_UNCOMMITTED = 3
_WAIT_NOTICE_SECONDS = 10


class Saver:
    """Saves one checkpoint at a time. Without a connection, a checkpoint is a plain folder.

    While a checkpoint is pending, only its thread changes this object. The training thread calls
    `wait` first.
    """

    def __init__(self, folders: Folders, ranks: Ranks, settings: Message) -> None:
        self.should_stop = False
        self.is_stopping = False
        """Whether the gang is saving in order to stop."""
        self.description: Message | None = None
        """What every checkpoint says about its training."""
        self._folders, self._ranks, self._settings = folders, ranks, settings
        self._generation = 0
        self._connection: Connection | None = None
        self._background: Connection | None = None
        self._current: NewCheckpoint | None = None
        self._pending: threading.Thread | None = None
        self._kept: list[CheckpointId] = []
        self._latest: CheckpointId | None = None
        self._uncommitted: list[Path] = []
        self._has_committed = False

    def connect(self, connection: Connection, background: Connection, generation: int) -> None:
        self._connection, self._generation = connection, generation
        background.call({"background": self._ranks.rank})
        self._background = background

    def resume_from(self, latest: CheckpointId | None, kept: list[CheckpointId]) -> None:
        """Updates the folder to match the coordinator's record at the start of a generation."""
        self._latest, self._kept = latest, kept
        current = CheckpointId(self._generation, 0)
        if self._ranks.local_rank == 0:
            for folder in self._folders.uncommitted_since(kept, before=current):
                self._retain_uncommitted(folder)
        self._sync_folders(before=current)

    def save(self, step: int) -> Iterator[NewCheckpoint]:
        self.wait()
        connection = self._connection
        fields = connection and connection.call({"begin": step})["checkpoint"]
        if not connection or not fields:
            yield from self._save_without_barrier(step)
            return
        checkpoint = CheckpointId(**fields)
        folder = self._folders.staging(checkpoint)
        self._current = new = NewCheckpoint(step, folder, self, checkpoint)
        try:
            new._weights = _check_weights()
            yield new
            new._is_open = False
            is_shared_folder = not self._has_copier()
            writer = ShardWriter(new, self._ranks, self._base_of(step), is_shared_folder)
            if not new._futures:
                writer.check()
            # A script may repeat a step in only one rank, which must not stall the training.
            is_slow = new._futures or checkpoint.revision or writer.size() >= _MIN_BACKGROUND_BYTES
            is_periodic = new._prefers_background and self._settings["every"]
            is_deferred = is_slow or is_periodic
            shards = None if is_deferred else self._seal(new, writer)
        except BaseException as error:
            new._is_open = False
            self._fail(connection, new, error)
            raise
        reply = connection.call(_done(new, shards) if shards else {"defer": {}})
        if shards and reply["reply"] != "pending":
            self._apply_outcome(new, shards, reply)
        else:
            self.is_stopping = reply["stop"]
            self._pending = _background.start(partial(self._finish, new, writer, shards))

    def _save_without_barrier(self, step: int) -> Iterator[NewCheckpoint]:
        folder = self._folders.root / f"step-{step:08}"
        if self._connection:
            folder = self._folders.unused(CheckpointId(self._generation, step))
            self._retain_uncommitted(folder)
        self._current = new = NewCheckpoint(step, folder, self, None)
        try:
            yield new
        finally:
            new._is_open = False
        if self._connection:
            self._ranks.warn(
                f"step {step} is not committed: this step or a later one was saved before. The new "
                f"files are in {folder}; pass a higher step to muster.checkpoint() to commit them",
                in_every_process=bool(new._own),
            )
        if new._futures:
            self._pending = _background.start(partial(self._await_futures, new))

    def _await_futures(self, new: NewCheckpoint) -> None:
        try:
            new._futures.wait(self._settings["timeout"] / 1000)
        except BaseException as error:
            text = f"step {new.step} was not saved completely: {describe(error)}"
            self._ranks.warn(text, in_every_process=True)

    def _base_of(self, step: int) -> Path | None:
        """Returns the checkpoint whose files a new one at the same step takes over."""
        if self._latest and self._latest.step == step:
            return self._folders.locate(self._latest)
        return None

    def _seal(self, new: NewCheckpoint, writer: ShardWriter) -> Shards:
        if new._futures:
            new._futures.wait(self._settings["timeout"] / 1000)
            writer.check()
        if self.description and self._is_first_on_disk():
            write_description(new._folder, self.description)
        return writer.seal()

    def _finish(self, new: NewCheckpoint, writer: ShardWriter, shards: Shards | None) -> None:
        """Runs in the background. There is no caller to raise to, so a failure is a warning."""
        assert self._background
        # The connection fails when the generation ends, and the next one tidies the folder.
        with suppress(Interrupted, Error, OSError):
            try:
                shards = shards or self._seal(new, writer)
            # torch.distributed.checkpoint raises an exception that is not an `Exception`.
            except BaseException as error:
                self._warn_aborted(new, describe(error), in_every_process=True)
                self._fail(self._background, new, error)
            else:
                self._apply_outcome(new, shards, self._background.call(_done(new, shards)))

    def _fail(self, connection: Connection, new: NewCheckpoint, error: BaseException) -> None:
        if is_disk_full(error, self._folders.root):
            # Without this space, no later checkpoint could be committed either.
            discard(new)
            self._delete_uncommitted(keep=0)
            advice = disk_full_advice(self._folders.root, len(self._kept))
            self._ranks.warn(advice, in_every_process=True)
        self._retain_uncommitted(new._folder)
        connection.call({"failed": describe(error)})

    def _apply_outcome(self, new: NewCheckpoint, shards: Shards, reply: Message) -> None:
        assert new._id
        if reply["reply"] == "committed":
            new._is_committed, self.should_stop = True, reply["stop"]
            self._latest, self._kept = new._id, [CheckpointId(**kept) for kept in reply["kept"]]
            self._uncommitted.clear()
            self._sync_folders(before=new._id)
            if not self._has_committed and not self._has_copier():
                self._warn_unless_shared(new._id)
            if not self._has_committed and self._is_first_on_disk():
                folder = self._folders.locate(new._id)
                if warning := space_warning(folder, len(self._kept), self._settings):
                    self._ranks.warn(warning)
            self._has_committed = True
        elif reply["reply"] == "aborted":
            self._retain_uncommitted(new._folder)
            self._warn_aborted(new, reply["why"], in_every_process=bool(shards.bytes))
        else:
            self._latest = new._id
            self._kept.append(new._id)
            self._ranks.warn(
                f"step {new.step} is not committed yet: the coordinator does not answer"
            )

    def wait(self) -> None:
        """Returns once the pending checkpoint, if any, is committed or has failed."""
        pending = self._pending
        if pending and self._current and pending is not threading.current_thread():
            pending.join(_WAIT_NOTICE_SECONDS)
            if pending.is_alive():
                self._ranks.warn(f"waiting for the checkpoint of step {self._current.step}")
                pending.join()
            self._pending = None

    def abandon(self) -> None:
        """Stops waiting for futures, which may depend on a rank that has failed."""
        if self._current:
            self._current._futures.abandon()

    def close(self, timeout: float) -> None:
        """Leaves the generation. A shard that is hashed in time may still complete a checkpoint."""
        self.abandon()
        if self._pending:
            self._pending.join(timeout)
        if self._background:
            self._background.close()
        self._pending = None

    def pin_step(self, step: int, name: str) -> None:
        self.wait()
        if self._current and self._current._is_open and self._current.step == step:
            self._current.pin(name)
        elif candidates := [checkpoint for checkpoint in self._kept if checkpoint.step == step]:
            self.pin(max(candidates), name)
        elif self._connection:
            steps = ", ".join(map(str, sorted({kept.step for kept in self._kept}))) or "none"
            raise Error(f"step {step} has no checkpoint to pin; the kept steps are: {steps}")

    def pin(self, checkpoint: CheckpointId | None, name: str) -> None:
        """Moves a pin to a checkpoint, or removes it."""
        self.wait()
        # The ranks make the same calls at different times, so a late one would move a pin back.
        if not self._connection or self._ranks.rank != 0:
            return
        call = {"pin": {"name": name, "checkpoint": checkpoint and asdict(checkpoint)}}
        reply = self._connection.call(call)["reply"]
        if reply == "pinned":
            # A pin stays where it was until its new checkpoint is committed.
            is_final = checkpoint is None or checkpoint in self._kept
            previous = [self._folders.locate(kept) for kept in self._kept if is_final]
            mark_pin(name, self._folders.locate(checkpoint) if checkpoint else None, previous)
        elif reply == "undecided":
            self._ranks.warn(f"the pin {name} has not changed yet: the coordinator does not answer")

    def _retain_uncommitted(self, folder: Path) -> None:
        """Records a folder that will never be committed, and limits how many of them are kept."""
        if folder in self._uncommitted:
            self._uncommitted.remove(folder)
        self._uncommitted.append(folder)
        self._delete_uncommitted(keep=max(self._settings["keep"], _MIN_UNCOMMITTED))

    def _delete_uncommitted(self, keep: int) -> None:
        while len(self._uncommitted) > keep:
            remove_folder(self._uncommitted.pop(0))

    def _sync_folders(self, before: CheckpointId) -> None:
        # Every process publishes, so that its paths are valid as soon as it learns of the commit.
        if self._latest:
            self._folders.publish(self._latest)
        # One process in each replica does the rest, because the nodes may not share the folder.
        if self._ranks.local_rank == 0:
            if self._latest:
                self._folders.point_latest_at(self._latest)
            self._folders.prune(self._kept, before, spare=self._uncommitted)

    def _warn_aborted(self, new: NewCheckpoint, reason: str, *, in_every_process: bool) -> None:
        self._ranks.warn(
            f"the checkpoint of step {new.step} is aborted: {reason}; "
            f"its files stay in {new._folder} until a later checkpoint is committed",
            in_every_process=in_every_process,
        )

    def _has_copier(self) -> bool:
        return bool(self._settings["upload"] or self._settings.get("replicate"))

    def _is_first_on_disk(self) -> bool:
        """With a copier, every node may have a disk of its own."""
        return (self._ranks.local_rank if self._has_copier() else self._ranks.rank) == 0

    def _warn_unless_shared(self, checkpoint: CheckpointId) -> None:
        if not (self._folders.publish(checkpoint) / MANIFESTS / "0.json").exists():
            self._ranks.warn(
                f"this node does not see what rank 0 has written to {self._folders.root}, so the "
                "job may be unable to resume; give muster.init() a shared folder, or `upload`"
            )


def _check_weights() -> str | None:
    """Only the observer of a training with torch knows its weights."""
    hooks = sys.modules.get("_muster_hooks.observer.hooks")
    # An installed module may be newer than the agent's hooks.
    check = getattr(hooks, "check_weights", None)
    return check() if check else None


def _done(new: NewCheckpoint, shards: Shards) -> Message:
    weights = {"weights": new._weights} if new._weights else {}
    return {"done": {**asdict(shards), **weights}}
