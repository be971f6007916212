"""A save of `--auto-resume` that fails in one rank ends neither the script nor the other ranks."""

import os
import signal
from datetime import timedelta
from pathlib import Path

import pytest
import torch

from _muster_hooks.auto_resume.joining import Training
from _muster_hooks.auto_resume.record import Facts, Record
from muster import _join_automatically
from muster._ranks import Ranks


def save_on_full_disk(rank, folder):
    torch.distributed.init_process_group(
        "gloo", f"file://{folder}/store", timedelta(minutes=5), world_size=2, rank=rank
    )
    _join_automatically(folder, None, Ranks(), every=2, keep=2, chooses_interval=True)
    training = Training(None, Record(Facts("", "", "", ""), 0))
    # A warning needs the name of a socket, even though this process has joined no job.
    os.environ["MUSTER_SOCKET"] = f"{folder}/missing"

    def write(is_failing):
        if is_failing and rank == 1:
            Path("/dev/full").write_text("state")

    for step, moment in enumerate(["before", "within", "after"], 1):
        interval = training.record.interval
        with training.save(step, is_last=False, is_finished=False):
            write(moment == "before")
            # A sharded state is gathered.
            training.write_together(torch.distributed.barrier)
            training.write_together(lambda moment=moment: write(moment == "within"))
            write(moment == "after")
        assert training.record.interval == 2 * interval, moment

    def time_out(number, frame):
        raise TimeoutError("the script's own alarm")

    signal.signal(signal.SIGALRM, time_out)
    with pytest.raises(TimeoutError), training.save(4, is_last=False, is_finished=False):
        signal.raise_signal(signal.SIGALRM)


def test_all_ranks_go_on_and_save_less_often(tmp_path):
    torch.multiprocessing.start_processes(save_on_full_disk, (tmp_path,), 2, start_method="fork")
