import argparse
import pickle
import tempfile
import time
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest

from _muster_hooks.auto_resume import record, support
from _muster_hooks.auto_resume.record import Facts, Record
from _muster_hooks.auto_resume.timestamps import with_later_times
from muster import Error
from muster._patches import replaced
from muster._ranks import Ranks

FACTS = Facts(model="model", data="data", settings="settings", folder="out")


def continues(changes, *, call=0, is_finished=False, has_other_command=False, has_ended=False):
    own = Record(replace(FACTS, **dict.fromkeys(changes.split(), "other")), call=0)
    return record.continues(own, Record(FACTS, call, is_finished), has_other_command, has_ended)


def test_an_interrupted_training_continues_with_a_timestamp_or_a_split_without_a_seed():
    assert continues("folder settings")
    assert continues("data")
    assert not continues("folder data")
    assert not continues("data settings")
    assert not continues("model", has_other_command=True)


def test_only_the_same_interrupted_training_continues_in_another_temporary_folder():
    with tempfile.TemporaryDirectory() as first, tempfile.TemporaryDirectory() as second:
        saved = replace(FACTS, folder=f"out {first}/checkpoints")

    def continues_in(folder, *, call=0, is_finished=False):
        own = Record(replace(FACTS, data="another split", folder=folder), call=0)
        return record.continues(own, Record(saved, call, is_finished), False, False)

    assert continues_in(f"out {second}/checkpoints")
    assert not continues_in(f"other {second}/checkpoints")
    assert not continues_in(f"out {second}-b/checkpoints")
    assert not continues_in(f"out {second}/checkpoints", call=1)
    assert not continues_in(f"out {second}/checkpoints", is_finished=True)


@pytest.mark.parametrize("change", ["model", "data", "settings", "folder"])
def test_a_training_that_the_script_may_have_skipped_has_to_be_equal(change):
    assert continues("", is_finished=True)
    assert continues("", call=1)
    assert not continues(change, is_finished=True)
    assert not continues(change, is_finished=True, has_other_command=True)
    assert not continues(change, call=1)


@pytest.mark.parametrize("pattern", ["out/%Y-%m-%d/%H-%M-%S", "run_%Y%m%d_%H%M", "a7/%s/b"])
def test_a_folder_is_the_same_if_it_is_named_after_the_time_of_each_start(pattern):
    now = time.time()
    saved_at = now - 86_400

    def name(moment):
        return time.strftime(pattern, time.localtime(moment))

    earlier = name(saved_at - 86_400)
    assert with_later_times(earlier, name(now), saved_at) == name(now)
    # Other differences remain, such as the name of a temporary folder.
    assert with_later_times(f"a/{earlier}", f"b/{name(now)}", saved_at) == f"a/{name(now)}"
    assert with_later_times(earlier, "out", saved_at) == earlier
    # These name something else, such as the day of the data.
    assert with_later_times(earlier, name(saved_at - 2 * 86_400), saved_at) == earlier
    assert with_later_times(earlier, name(now + 86_400), saved_at) == earlier


def test_the_training_of_a_program_that_has_ended_can_be_extended():
    ended = {"is_finished": True, "has_ended": True}
    assert continues("settings", **ended)
    assert continues("folder data settings", has_other_command=True, **ended)
    assert not continues("folder", **ended)


@pytest.mark.parametrize(
    ("replicas", "processes", "size", "expected"),
    [(1, 4, 4, Ranks(0, 4, 0, 4)), (2, 1, 4, Ranks(0, 4, 0, 2)), (1, 2, 1, None), (2, 1, 1, None)],
)
def test_all_processes_of_the_job_have_to_train_together(
    monkeypatch, replicas, processes, size, expected
):
    refusals = []
    monkeypatch.setattr(support, "refuse", refusals.append)
    variables = {"RANK": 0, "LOCAL_RANK": 0, "LOCAL_WORLD_SIZE": processes}
    variables |= {"WORLD_SIZE": replicas * processes, "MUSTER_GANG_SIZE": replicas}
    for name, value in variables.items():
        monkeypatch.setenv(name, str(value))
    assert support.find_ranks(0, size, 0) == expected
    assert len(refusals) == (expected is None)


@pytest.mark.parametrize(
    ("version", "needs", "is_supported"),
    [("4.46.0", "upper", True), ("4.9.2", "upper", False), ("6.0.dev0", "upper _gone", False)],
)
def test_an_unsupported_version_is_refused(monkeypatch, version, needs, is_supported):
    refusals = []
    monkeypatch.setattr(support, "refuse", refusals.append)
    assert support.is_supported("library", version, (4, 46), {"": needs}) == is_supported
    assert len(refusals) == (not is_supported)


@pytest.mark.parametrize(("text", "seconds"), [("", None), ("90", 90), ("0", 0), ("10m", 0)])
def test_the_interval_is_a_number_of_seconds(monkeypatch, text, seconds):
    monkeypatch.setenv("MUSTER_CHECKPOINT_EVERY", text)
    with pytest.raises(Error) if seconds == 0 else nullcontext():
        assert record.fixed_interval() == seconds


def test_replaced_attributes_return_after_an_error():
    owner = SimpleNamespace(own=1)
    with pytest.raises(KeyError), replaced(owner, own=2, added=3):
        raise KeyError(owner.own + owner.added)
    assert vars(owner) == {"own": 1}


def test_a_copy_of_an_object_has_its_own_method_back():
    owner = argparse.Namespace()
    with replaced(owner, _get_args=lambda: "replaced"):
        assert owner._get_args() == "replaced"
        assert pickle.loads(pickle.dumps(owner))._get_args() == []
