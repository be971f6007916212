"""Fits a line under torchrun, with the library that the argument names."""

import os
import sys
from typing import Any

import torch
import torch.distributed as dist


class Line(torch.nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.layer = torch.nn.Linear(1, 2, bias=False)

    def forward(self, points: torch.Tensor, labels: torch.Tensor) -> dict[str, torch.Tensor]:
        found = self.layer(points)
        return {"loss": (found - labels).square().mean(), "found": found}


# Alone, the ranks would find the slopes 2 and 4.
slope = 2.0 + 2 * int(os.environ["RANK"])
points, labels = torch.ones(1, 1), torch.full((1, 2), slope)
model: Any = Line()
if sys.argv[1] == "fsdp":
    from torch.distributed.fsdp import fully_shard

    dist.init_process_group("gloo")
    fully_shard(model, mesh=dist.device_mesh.init_device_mesh("cpu", (2,)))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.3)
    for _ in range(40):
        optimizer.zero_grad()
        model(points, labels)["loss"].backward()
        optimizer.step()
elif sys.argv[1] == "trainer":
    from transformers import Trainer, TrainingArguments

    settings = TrainingArguments(
        "out", use_cpu=True, max_steps=60, optim="sgd", learning_rate=0.5, save_strategy="no"
    )
    Trainer(
        model, settings, train_dataset=[{"points": points[0], "labels": labels[0]}] * 16
    ).train()
else:
    import deepspeed

    optimizer = torch.optim.SGD(model.parameters(), lr=0.3)
    model, *_ = deepspeed.initialize(
        model=model, optimizer=optimizer, config={"train_batch_size": 2}
    )
    for _ in range(40):
        model.backward(model(points, labels)["loss"])
        model.step()
print(
    f"slope {model(points, labels)['found'].mean().item():.1f} on {dist.get_world_size()} ranks",
    flush=True,
)
dist.barrier()
dist.destroy_process_group()
