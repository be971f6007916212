"""The hooks see a training with each of the real frameworks, and do not change it."""

import json
import subprocess
import sys
from pathlib import Path

from replica import Replica

SCRIPT = Path(__file__).with_name("trainings.py")


def test_weights_and_random_states_are_equal_with_and_without_the_hooks(tmp_path):
    replica = Replica(tmp_path)
    processes = [
        subprocess.Popen(
            [sys.executable, SCRIPT, "digests.json"],
            cwd=folder,
            env={"OMP_NUM_THREADS": "1", "HOME": str(tmp_path), **variables},
        )
        for folder, variables in [(replica.project, replica.variables), (tmp_path, {})]
    ]
    assert [process.wait() for process in processes] == [0, 0]

    observed, plain = (it / "digests.json" for it in (replica.project, tmp_path))
    assert json.loads(observed.read_text()) == json.loads(plain.read_text())

    messages = replica.messages()
    assert "failure" not in messages, messages["failure"]
    assert messages["signals"][-1]["steps"] > 0
    logged = {(step, name) for values in messages["logged"] for step, name, _ in values}
    assert logged >= {(40, "loss"), (40, "lightning_loss")}
    assert f"{replica.project}/model.pt\0" in (replica.opened / "journal").read_text()

    # The last report follows a step, so it has the rate that was set after the parse.
    report = messages["settings"][-1]
    expected = {"max_steps": 40, "learning_rate": 0.25, "lr_scheduler_type": "linear", "width": 8}
    assert report["trained"] and report["values"].items() >= expected.items()
