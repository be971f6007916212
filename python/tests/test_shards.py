"""Shards: what their manifests cover, and which damage is found."""

import hashlib
import json
import os
from pathlib import Path

import pytest

from muster import _digests
from muster._connection import Error
from muster._new_checkpoint import NewCheckpoint
from muster._ranks import Ranks
from muster._shards import ShardWriter, begin_verification, discard, verify


def writer(folder, rank=0, size=1, base=None, is_shared_folder=True, **files):
    """Returns the writer of a rank that has written these files of its own."""
    new = NewCheckpoint(1, folder, None, None)
    for name, text in files.items():
        new.path(name).write_text(text)
    return ShardWriter(new, Ranks(rank, size), base, is_shared_folder)


def seal(shard):
    shard.check()
    return shard.seal()


def manifest(folder, rank):
    return json.loads((folder / f".muster/{rank}.json").read_text())


def test_a_sealed_shard_lists_its_files_and_verifies(tmp_path):
    sealed = seal(writer(tmp_path, model="weights"))

    digest = hashlib.sha256(b"weights").hexdigest()
    assert manifest(tmp_path, 0) == [{"name": "model", "size": 7, "sha256": digest}]
    assert (sealed.count, sealed.bytes) == (1, 7)
    assert verify(tmp_path, [0]) == sealed


@pytest.mark.parametrize(
    ("name", "text", "problem"),
    [
        ("model", "weigh", "model has 5 bytes instead of 7"),
        ("model", "WEIGHTS", "model has changed"),
        ("model", None, "No such file.*model"),
        (".muster/0.json", "[{", "the manifest of shard 0 cannot be read"),
    ],
)
def test_verification_names_the_damage(tmp_path, name, text, problem):
    seal(writer(tmp_path, model="weights"))
    if text is None:
        (tmp_path / name).unlink()
    else:
        (tmp_path / name).write_text(text)

    with pytest.raises(Error, match=problem):
        verify(tmp_path, [0])


def test_a_file_that_two_ranks_write_is_refused(tmp_path):
    writer(tmp_path, 0, 2, model="first").check()
    with pytest.raises(Error, match="another rank has written model, too"):
        writer(tmp_path, 1, 2, model="second").check()


def test_a_distributed_checkpoint_without_its_metadata_is_refused(tmp_path):
    shard = writer(tmp_path)
    state = shard.new.shared("state")
    state.mkdir()
    (state / "__0_0.distcp").write_text("tensors")
    with pytest.raises(Error, match="only in part"):
        shard.check()

    (state / ".metadata").write_text("index")
    assert seal(shard).bytes == len("tensorsindex")


@pytest.mark.parametrize("is_shared_folder", [True, False])
def test_each_shared_file_is_in_exactly_one_shard(tmp_path, is_shared_folder):
    names = [f"state/{index}" for index in range(10)]
    (tmp_path / "state").mkdir()
    for name in names:
        (tmp_path / name).write_text(name)

    for rank in range(3):
        shard = writer(tmp_path, rank, 3, is_shared_folder=is_shared_folder)
        shard.new.shared("state")
        seal(shard)

    assert sorted(file["name"] for rank in range(3) for file in manifest(tmp_path, rank)) == names


def test_a_repeated_step_copies_the_files_that_it_did_not_rewrite(tmp_path):
    base, again = tmp_path / "base", tmp_path / "again"
    first = seal(writer(base, model="old", optimizer="kept"))
    second = seal(writer(again, base=base, model="new"))

    assert [(again / name).read_text() for name in ("model", "optimizer")] == ["new", "kept"]
    assert verify(again, [0]) == second
    (again / "optimizer").write_text("changed")
    assert verify(base, [0]) == first


def test_discarding_spares_the_files_of_other_ranks(tmp_path):
    writer(tmp_path, 0, 2, first="0")
    discard(writer(tmp_path, 1, 2, second="1").new)
    assert [path.name for path in tmp_path.iterdir()] == ["first"]


def test_a_shard_is_not_sealed_without_the_files_of_an_unreadable_folder(tmp_path, monkeypatch):
    tmp_path.chmod(0o777)
    monkeypatch.chdir(tmp_path)
    user = os.geteuid()
    # Root can read any folder.
    os.seteuid(user or 65534)
    try:
        shard = writer(Path())
        shard.new.path("model").mkdir(mode=0o300)
        Path("model/weights").write_text("weights")
        with pytest.raises(PermissionError, match="model"):
            seal(shard)
    finally:
        os.seteuid(user)
        Path("model").chmod(0o700)


@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_file_that_was_read_early_is_read_again_only_if_it_has_changed(
    tmp_path, monkeypatch, is_damaged
):
    seal(writer(tmp_path, weights="w" * (_digests.CHUNK_BYTES + 1)))
    reads = []
    sha256 = _digests.sha256
    monkeypatch.setattr(_digests, "sha256", lambda path: reads.append(path) or sha256(path))
    begin_verification(tmp_path, [0])
    for digest in _digests._begun.values():
        digest.is_done.wait()

    if is_damaged:
        before = (tmp_path / "weights").stat()
        # Only the time of the last change of the status tells, and its clock is coarse.
        while (tmp_path / "weights").stat().st_ctime_ns == before.st_ctime_ns:
            with open(tmp_path / "weights", "r+") as file:
                file.write("x")
            os.utime(tmp_path / "weights", ns=(before.st_atime_ns, before.st_mtime_ns))
        with pytest.raises(Error, match="weights has changed"):
            verify(tmp_path, [0])
    else:
        assert verify(tmp_path, [0]).count == 1
        assert reads == [tmp_path / "weights"]
