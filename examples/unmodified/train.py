"""A Lightning script that does not know Muster, with a common bug: only rank 0 saves.

muster run --nproc-per-node 2 --packages lightning -- python train.py
"""

import os

import lightning
import torch
from torch.utils.data import DataLoader


class Sines(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        layers = torch.nn.Linear(16, 64), torch.nn.Tanh(), torch.nn.Linear(64, 1)
        self.net = torch.nn.Sequential(*layers)

    def on_train_start(self) -> None:
        print(f"rank {self.global_rank} (pid {os.getpid()}) starts at step {self.global_step + 1}")

    def training_step(self, inputs: torch.Tensor) -> torch.Tensor:
        loss = torch.nn.functional.mse_loss(self.net(inputs), inputs.sin().sum(1, keepdim=True))
        self.log("loss", loss, prog_bar=True)
        return loss

    def on_train_epoch_start(self) -> None:
        self.print(f"epoch {self.current_epoch}")
        if self.global_rank == 0 and self.current_epoch % 5 == 4:
            self.trainer.save_checkpoint("model.ckpt")

    def configure_optimizers(self) -> torch.optim.Optimizer:
        return torch.optim.Adam(self.parameters())


lightning.seed_everything(0)
trainer = lightning.Trainer(
    strategy="ddp",
    num_nodes=int(os.environ.get("GROUP_WORLD_SIZE", "1")),
    devices=int(os.environ.get("LOCAL_WORLD_SIZE", "1")),
    max_epochs=40,
    enable_progress_bar=False,
    logger=False,
)
trainer.fit(Sines(), DataLoader(torch.randn(8192, 16), batch_size=64, shuffle=True))
