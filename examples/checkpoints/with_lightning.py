"""Committed checkpoints for Lightning. The callback also restores the loader's position.

muster run --nproc-per-node 2 --packages lightning -- python with_lightning.py
"""

import os

import lightning
import torch
from torch.utils.data import DataLoader

import muster
from muster.lightning import MusterCallback


class Sum(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.net = torch.nn.Linear(16, 1)

    def on_train_start(self) -> None:
        print(f"rank {self.global_rank} (pid {os.getpid()}) starts at step {self.global_step + 1}")

    def training_step(self, inputs: torch.Tensor) -> torch.Tensor:
        return torch.nn.functional.mse_loss(self.net(inputs), inputs.sum(1, keepdim=True))

    def configure_optimizers(self) -> torch.optim.Optimizer:
        return torch.optim.Adam(self.parameters())


# An epoch of this example is too short to save after each.
callback = MusterCallback(muster.init(every=300), every_n_epochs=None)
trainer = lightning.Trainer(
    strategy="ddp",
    num_nodes=int(os.environ.get("MUSTER_GANG_SIZE", "1")),
    devices=int(os.environ.get("LOCAL_WORLD_SIZE", "1")),
    max_steps=1_000_000,
    callbacks=[callback],
    enable_progress_bar=False,
    logger=False,
)
data = DataLoader(torch.randn(4096, 16), batch_size=64, shuffle=True)
trainer.fit(Sum(), data, ckpt_path=callback.resume_path)
