"""Several ranks tidy a training's folder at once."""

import errno
import shutil

from muster._folders import CheckpointId, Folders


def test_pruning_goes_on_when_another_node_has_removed_a_folder(tmp_path, monkeypatch):
    remove = shutil.rmtree

    def remove_as_on_nfs(path, **options):
        remove(path, **options)
        raise OSError(errno.ESTALE, "Stale file handle")

    *old, latest = (CheckpointId(1, step) for step in (1, 2, 3))
    for checkpoint in [*old, latest]:
        (tmp_path / str(checkpoint)).mkdir()
    monkeypatch.setattr(shutil, "rmtree", remove_as_on_nfs)

    Folders(tmp_path).prune([latest], before=latest, spare=[])
    assert [checkpoint for checkpoint, _ in Folders(tmp_path).committed()] == [latest]
