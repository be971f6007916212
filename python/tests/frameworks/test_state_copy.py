"""A copy of a training's state gives the file that `torch.save` would have written at its time."""

import os
import resource
import shutil

import pytest
import torch

from _muster_hooks.auto_resume import state_copy
from _muster_hooks.auto_resume.background import BackgroundWriter
from muster._ranks import Ranks


def make_state():
    torch.manual_seed(0)
    weight = torch.rand(4, 6)
    return {
        "weight": weight,
        "tied": weight.detach(),
        "views": [weight.T, weight[1:, ::2], weight[:0], torch.empty(0)],
        "types": (torch.tensor(3), weight.bfloat16(), weight > 0.5),
        "parameter": torch.nn.Parameter(torch.rand(3)),
        "module": torch.nn.BatchNorm1d(2).state_dict(),
        "history": [1.5, "text"],
    }


def describe(path):
    state = torch.load(path)
    is_tied = state["weight"].data_ptr() == state["tied"].data_ptr() == state["views"][0].data_ptr()
    return repr(state), [it.stride() for it in state["views"]], vars(state["module"]), is_tied


def test_later_changes_and_forks_do_not_reach_the_file(tmp_path):
    torch.save(make_state(), tmp_path / "expected")
    writer = BackgroundWriter(Ranks())
    for name in ("first", "second"):
        state = make_state()
        writer.save(state, tmp_path / name)
        state["weight"].zero_()
        state["history"].clear()
        if (child := os.fork()) == 0:
            del writer
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        assert not (tmp_path / name).exists()

        writer.start(lambda: None).result()
        assert describe(tmp_path / name) == describe(tmp_path / "expected")


@pytest.mark.parametrize(
    ("state", "megabytes", "reason"),
    [
        (torch.ones(3), "1", "too little memory"),
        (torch.ones(3).to_sparse(), "0", "sharded or special tensor"),
    ],
)
def test_a_state_that_cannot_be_copied_is_written_at_once(
    tmp_path, monkeypatch, capsys, state, megabytes, reason
):
    monkeypatch.setenv("SLURM_MEM_PER_NODE", megabytes)
    writer = BackgroundWriter(Ranks())
    for name in ("first", "second"):
        writer.save(state, tmp_path / name)
        assert torch.load(tmp_path / name).to_dense().tolist() == [1, 1, 1]
        assert writer.start(lambda: None) is None
    assert capsys.readouterr().err.count(reason) == 1


def test_data_other_than_tensors_needs_room_too(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(state_copy, "room_for_copy", lambda held: 1000)
    BackgroundWriter(Ranks()).save({"replay": bytes(600)}, tmp_path / "state")
    assert torch.load(tmp_path / "state") == {"replay": bytes(600)}
    assert "too little memory" in capsys.readouterr().err


def test_the_disk_is_not_filled_while_the_script_runs(tmp_path, monkeypatch):
    usage = shutil.disk_usage(tmp_path)._replace(free=6000)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage)
    writer = BackgroundWriter(Ranks())
    for name in ("weights", "optimizer"):
        writer.save(torch.ones(1000), tmp_path / name)
    assert os.listdir(tmp_path) == ["optimizer"]


def test_a_failed_write_does_not_keep_its_file_open(tmp_path):
    writer = BackgroundWriter(Ranks())
    writer.save(torch.ones(100_000), tmp_path / "state")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (200_000, limits[1]))
    try:
        error = writer.start(lambda: None).exception()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert error
    opened = [os.path.realpath(f"/proc/self/fd/{it}") for it in os.listdir("/proc/self/fd")]
    assert str(tmp_path / "state") not in opened
