"""Fits a line with Lightning and accelerate, which find their peers through torchrun's variables."""

import lightning
import torch
from accelerate import Accelerator
from torch.utils.data import DataLoader, TensorDataset


class Line(lightning.LightningModule):
    """y = ax + b."""

    def __init__(self) -> None:
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)

    def training_step(self, batch: list[torch.Tensor]) -> torch.Tensor:
        """Returns the mean squared error."""
        return (self.layer(batch[0]) - batch[1]).square().mean()

    def configure_optimizers(self) -> torch.optim.Optimizer:
        """Returns plain SGD."""
        return torch.optim.SGD(self.parameters(), lr=0.1)


points = torch.linspace(0, 1, 32).unsqueeze(1)
data = DataLoader(TensorDataset(points, 2 * points + 1), batch_size=4)
accelerator = Accelerator(cpu=True)
model, batches = accelerator.prepare(Line(), data)
for batch in batches:
    accelerator.backward((model.module.layer(batch[0]) - batch[1]).square().mean())
print(f"accelerate: rank {accelerator.process_index} of {accelerator.num_processes}", flush=True)
torch.distributed.destroy_process_group()

# Lightning runs last, because it removes the environment variables when it finishes.
trainer = lightning.Trainer(
    accelerator="cpu",
    devices=1,
    num_nodes=2,
    max_epochs=1,
    logger=False,
    enable_checkpointing=False,
    enable_progress_bar=False,
)
trainer.fit(Line(), data)
print(f"lightning: rank {trainer.global_rank} of {trainer.world_size}", flush=True)
