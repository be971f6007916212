"""What a checkpoint records about the command that wrote it."""

import sys
from pathlib import Path

import pytest

from muster import _identity
from muster._identity import identify, local_path, portable_path, redact


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        (["--hub_token", "abc", "--lr", "1"], ["--hub_token", "***", "--lr", "1"]),
        (["--api-key=abc", "wandb.password=abc"], ["--api-key=***", "wandb.password=***"]),
        (["-c", "python a.py --token abc --lr 1"], ["-c", "python a.py --token *** --lr 1"]),
        (["env", "AWS_SECRET_ACCESS_KEY=abc"], ["env", "AWS_SECRET_ACCESS_KEY=***"]),
        (["https://ada:abc@host/data"], ["https://ada:***@host/data"]),
        (["--tokenizer", "gpt2", "--max_tokens=5"], ["--tokenizer", "gpt2", "--max_tokens=5"]),
    ],
)
def test_credentials_are_hidden_and_other_arguments_stay(command, shown):
    assert redact(command) == shown


def test_the_rank_that_a_launcher_passes_is_no_part_of_the_identity(monkeypatch):
    def digest(*arguments):
        monkeypatch.setattr(sys, "argv", ["train.py", *arguments])
        return identify(None, Path("/checkpoints"))["command_digest"]

    assert digest("--local-rank=0", "big") == digest("--local-rank=1", "big")
    assert digest("big") != digest("small")


def test_a_folder_in_one_nodes_copy_is_found_in_the_copy_of_another(monkeypatch):
    monkeypatch.setenv("MUSTER_FOLDER_COPY", "/one/job/project")
    folders = ["/one/job/project/out", "/one/job/out", "/shared/out"]
    portable = [portable_path(Path(folder)) for folder in folders]

    monkeypatch.setenv("MUSTER_FOLDER_COPY", "/two/job/project")
    found = [str(local_path(path)) for path in portable]
    assert found == ["/two/job/project/out", "/two/job/out", "/shared/out"]


def test_the_digests_that_version_0_4_stored_still_match(monkeypatch):
    monkeypatch.setenv("MUSTER_JOB_UID", "8358face-9a9b-4acb-903e-5f2d31911f8a")
    monkeypatch.setattr(_identity, "_START_DIRECTORY", "/data")
    monkeypatch.setattr(sys, "argv", ["/data/stage.py", "first"])
    identity = identify(None, Path("/data/stages"))
    assert identity["command_digest"] == "752b0ad11b2121cc"
    assert identity["variables_digest"] == "e3b0c44298fc1c14"
