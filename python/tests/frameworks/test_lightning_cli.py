"""The settings of a program that `LightningCLI` configures."""

import os
import subprocess
import sys

import pytest
from replica import Replica

PROGRAM = """
import torch
from {package} import LightningModule
from {package}.cli import LightningCLI

class Model(LightningModule):
    def __init__(self, width: int = 4):
        super().__init__()
        self.layer = torch.nn.Linear(1, width)

    def training_step(self, batch):
        return self.layer(batch).sum()

    def train_dataloader(self):
        return torch.utils.data.DataLoader(torch.ones(2, 1))

LightningCLI(Model, seed_everything_default=7)
"""


@pytest.mark.parametrize("package", ["lightning.pytorch", "pytorch_lightning"])
def test_options_files_and_defaults_are_reported_without_the_subcommand(tmp_path, package):
    replica = Replica(tmp_path)
    (replica.project / "train.py").write_text(PROGRAM.format(package=package))
    (replica.project / "short.yaml").write_text("trainer: {max_steps: 1, logger: false}")
    arguments = ["train.py", "fit", "--config=short.yaml", "--optimizer=SGD", "--optimizer.lr=0.5"]
    paths = os.pathsep.join([replica.variables["PYTHONPATH"], os.environ["PYTHONPATH"]])
    variables = {**replica.variables, "PYTHONPATH": paths, "HOME": str(tmp_path)}
    subprocess.run([sys.executable, *arguments], cwd=replica.project, env=variables, check=True)

    messages = replica.messages()
    assert "failure" not in messages, messages["failure"]
    expected = {
        "model.width": 4,
        "trainer.max_steps": 1,
        "optimizer.init_args.lr": 0.5,
        "seed_everything": 7,
    }
    assert messages["settings"][-1]["values"].items() >= expected.items()
