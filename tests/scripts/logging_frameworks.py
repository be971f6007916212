"""Trains three epochs of 20 steps with each framework that is named, and validates after each.

The scripts do not import Muster. Each framework gets names of its own where it allows that.
"""

import importlib
import os
import sys
from typing import Any

EPOCHS = 3
STEPS = 20


def with_lightning(package: str) -> None:
    import torch

    lightning: Any = importlib.import_module(package)
    prefix = package.split(".")[0]

    class Model(lightning.LightningModule):
        def __init__(self) -> None:
            super().__init__()
            self.layer = torch.nn.Linear(4, 1)

        def training_step(self, batch: Any) -> Any:
            loss = self.layer(batch).square().mean()
            self.log(f"{prefix}/loss", loss, prog_bar=True)
            self.log(f"{prefix}/quiet", loss)
            return loss

        def validation_step(self, batch: Any) -> None:
            self.log(f"{prefix}/val_loss", self.layer(batch).square().mean(), prog_bar=True)

        def configure_optimizers(self) -> Any:
            return torch.optim.SGD(self.parameters(), lr=0.01)

    loader: Any = torch.utils.data.DataLoader(list(torch.ones(STEPS, 4)))  # type: ignore[arg-type]
    trainer = lightning.Trainer(
        max_epochs=EPOCHS,
        logger=lightning.loggers.CSVLogger("logs"),
        log_every_n_steps=30,
        enable_checkpointing=False,
    )
    trainer.fit(Model(), loader, loader)


def with_trainer() -> None:
    import torch
    import transformers

    class Model(torch.nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.layer = torch.nn.Linear(4, 1)

        def forward(self, inputs: Any, labels: Any) -> Any:
            return {"loss": (self.layer(inputs) - labels).square().mean()}

    data = [{"inputs": torch.ones(4), "labels": torch.zeros(1)}] * STEPS
    arguments = transformers.TrainingArguments(
        "output",
        num_train_epochs=EPOCHS,
        per_device_train_batch_size=1,
        logging_steps=10,
        eval_strategy="epoch",
        save_strategy="epoch",
        load_best_model_at_end=True,
        report_to=[],
        use_cpu=True,
    )
    transformers.Trainer(Model(), arguments, train_dataset=data, eval_dataset=data).train()


def with_keras() -> None:
    os.environ.setdefault("KERAS_BACKEND", "torch")
    import keras
    import numpy

    data = numpy.ones((STEPS, 4)), numpy.zeros((STEPS, 1))
    model = keras.Sequential([keras.Input((4,)), keras.layers.Dense(1)])
    model.compile("sgd", "mse", metrics=["mae"])
    model.fit(*data, batch_size=1, epochs=EPOCHS, validation_data=data)
    model.evaluate(*data)


for name in sys.argv[1:]:
    if name == "trainer":
        with_trainer()
    elif name == "keras":
        with_keras()
    else:
        with_lightning(name)
