"""What a saver leaves in its folder after each answer of the shim."""

import os
import threading
from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import asdict

import pytest

from muster import _callbacks
from muster._connection import Error
from muster._folders import Folders
from muster._ranks import Ranks
from muster._saver import Saver
from muster._shards import verify


class Shim:
    """Answers as the shim of a job with one process, which keeps two checkpoints."""

    def __init__(self):
        self.calls = []
        self.kept = []
        self.abort_reason = None

    def call(self, message):
        self.calls.append(message)
        if "begin" in message:
            self.begun = {"generation": 1, "step": message["begin"]}
            return {"checkpoint": self.begun}
        if "done" not in message:
            return {"reply": "pending", "stop": False}
        if self.abort_reason:
            return {"reply": "aborted", "why": self.abort_reason}
        self.kept = [*self.kept, self.begun][-2:]
        return {"reply": "committed", "stop": False, "kept": self.kept}


@pytest.fixture
def shim():
    return Shim()


@pytest.fixture
def saver(tmp_path, shim):
    settings = {"keep": 2, "timeout": 60_000, "upload": None, "every": 1000}
    saver = Saver(Folders(tmp_path), Ranks(), settings)
    saver.connect(shim, shim, generation=1)
    return saver


def block(saver, step):
    return contextmanager(saver.save)(step)


def save(saver, step):
    with block(saver, step) as checkpoint:
        checkpoint.path("model").write_text(str(step))
    return checkpoint


def folders(root):
    return sorted(path.name for path in root.iterdir() if not path.is_symlink())


def test_a_commit_publishes_its_folder_and_deletes_those_that_are_not_kept(saver, shim, tmp_path):
    for step in (1, 2, 3):
        assert save(saver, step).committed

    assert folders(tmp_path) == ["step-00000002-g1", "step-00000003-g1"]
    assert (tmp_path / "latest/model").read_text() == "3"
    assert shim.calls[-1] == {"done": asdict(verify(tmp_path / "latest", [0]))}


def test_an_exception_in_the_block_is_reported_and_keeps_the_latest(saver, shim, tmp_path):
    save(saver, 1)
    with pytest.raises(ValueError), block(saver, 2) as checkpoint:
        checkpoint.path("model").write_text("half")
        raise ValueError("the loss is NaN")

    assert "the loss is NaN" in shim.calls[-1]["failed"]
    assert not checkpoint.committed
    assert (tmp_path / "latest/model").read_text() == "1"


def test_aborted_folders_are_limited_and_go_with_the_next_commit(saver, shim, tmp_path, capsys):
    shim.abort_reason = "rank 1 has failed"
    for step in range(1, 6):
        assert not save(saver, step).committed
    assert folders(tmp_path) == [f".staging-step-0000000{step}-g1" for step in (3, 4, 5)]
    assert "step 5 is aborted: rank 1 has failed" in capsys.readouterr().err

    shim.abort_reason = None
    save(saver, 6)
    assert folders(tmp_path) == ["step-00000006-g1"]


def test_a_future_delays_the_commit_but_not_the_block(saver, shim, tmp_path):
    future = Future()
    with block(saver, 1) as checkpoint:
        path = checkpoint.path("model")
        checkpoint.wait_for(future)
    assert shim.calls[-1] == {"defer": {}}

    path.write_text("late")
    future.set_result(None)
    assert checkpoint.committed
    assert verify(tmp_path / "latest", [0]).bytes == len("late")


def test_pinning_a_step_that_is_not_kept_names_the_kept_ones(saver):
    for step in (1, 2, 3):
        save(saver, step)
    with pytest.raises(Error, match="the kept steps are: 2, 3"):
        saver.pin_step(1, "best")


@pytest.mark.parametrize("is_scheduled", [False, True])
def test_a_callback_syncs_a_requested_checkpoint_in_the_background(
    saver, monkeypatch, is_scheduled
):
    monkeypatch.setattr(_callbacks, "checkpoint", lambda step: block(saver, step))
    monkeypatch.setattr(_callbacks, "step", lambda _: None)
    monkeypatch.setattr(_callbacks, "should_save", lambda: True)
    threads = []
    monkeypatch.setattr(os, "fsync", lambda _: threads.append(threading.current_thread()))

    schedule = _callbacks.Schedule(None, every_n_steps=2, every_n_epochs=None, mode="min")
    schedule.finish_step(2 if is_scheduled else 1)
    assert schedule.is_due
    with schedule.save("model") as checkpoint:
        checkpoint.path("model").write_text("weights")

    assert checkpoint.committed and threads and not schedule.is_due
    assert (threading.current_thread() in threads) == is_scheduled
