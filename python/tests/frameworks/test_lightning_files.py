from _muster_hooks.auto_resume.lightning_files import written_after


def test_only_files_from_after_the_checkpoint_are_superseded(tmp_path):
    journal = tmp_path / "journal"
    assert written_after(journal, 0) == set()
    journal.write_text('[4, "a.ckpt"]\n[8, "b.ckpt"]\n[12, "c.c')
    assert written_after(journal, 4) == {"b.ckpt"}
