"""Trains on two devices with Fabric or with a Trainer, which start the second rank themselves."""

import os
import sys
from typing import Any

import lightning
import torch

GENERATION = os.environ.get("MUSTER_GENERATION")


class Model(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.weight = torch.nn.Parameter(torch.zeros(()))

    def training_step(self, *_: Any) -> torch.Tensor:
        if GENERATION == "1" and self.global_rank == 1 and self.global_step == 4:
            raise RuntimeError("the first start fails")
        return self.weight * (self.global_rank + 1)

    def configure_optimizers(self) -> torch.optim.Optimizer:
        return torch.optim.SGD(self.parameters(), lr=0.5)


if sys.argv[1] == "fabric":
    single = lightning.Fabric(accelerator="cpu", devices=1)
    environment = type(single._connector.cluster_environment).__name__
    print("one device:", environment, os.environ.get("RANK"))

    fabric = lightning.Fabric(accelerator="cpu", devices=2)
    fabric.launch()
    total = fabric.all_reduce(torch.tensor(fabric.global_rank), reduce_op="sum")
    sys.stdout.write(f"rank {fabric.global_rank} of {fabric.world_size}: {int(total)}\n")
    threads = f"{os.environ['OMP_NUM_THREADS']} threads, and torch {torch.get_num_threads()}"
    sys.stdout.write(f"rank {fabric.global_rank} has {threads}\n")
elif sys.argv[1] == "deadlock":
    fabric = lightning.Fabric(accelerator="cpu", devices=2)
    fabric.launch()
    linear = torch.nn.Linear(1, 1)
    layer, optimizer = fabric.setup(linear, torch.optim.SGD(linear.parameters(), lr=0.1))
    for step in range(100):
        if fabric.global_rank == 1 and step == 20:
            fabric.barrier()  # deadlock
        fabric.backward(layer(torch.ones(1) + fabric.global_rank).sum())
        optimizer.step()
else:
    model = Model()
    trainer = lightning.Trainer(
        accelerator="cpu", devices=2, max_epochs=1, logger=False, enable_progress_bar=False
    )
    trainer.fit(model, torch.utils.data.DataLoader(torch.arange(12)))
    rank = f"rank {trainer.global_rank} of {trainer.world_size}"
    sys.stdout.write(f"{rank}: {model.weight.item()} in generation {GENERATION}\n")
