"""Short trainings with torch, Trainer and Lightning. As a script, it prints their final weights."""

import hashlib
import json
import sys

import lightning
import torch
import transformers
from torch.nn.parallel import DistributedDataParallel

STEPS = 40


def network():
    """Dropout makes the weights depend on each use of the random generator."""
    torch.manual_seed(0)
    return torch.nn.Sequential(torch.nn.Linear(4, 8), torch.nn.Dropout(0.2), torch.nn.Linear(8, 1))


def join_group():
    torch.distributed.init_process_group(
        "gloo", store=torch.distributed.HashStore(), rank=0, world_size=1
    )


def with_torch():
    model = DistributedDataParallel(network())
    optimizer = torch.optim.AdamW(model.parameters())
    for batch in torch.randn(STEPS, 2, 4):
        optimizer.zero_grad()
        model(batch).square().mean().backward()
        optimizer.step()
    return model


class TrainerModel(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.network = network()

    def forward(self, inputs):
        return {"loss": self.network(inputs).square().mean()}


def with_transformers(folder):
    model = TrainerModel()
    options = f"--max_steps {STEPS} --logging_steps 10 --use_cpu --report_to none --disable_tqdm 1"
    parser = transformers.HfArgumentParser(transformers.TrainingArguments)
    [arguments] = parser.parse_args_into_dataclasses(["--output_dir", folder, *options.split()])
    arguments.learning_rate = 0.25
    rows = [{"inputs": row} for row in torch.randn(32, 4)]
    trainer = transformers.Trainer(model, arguments, train_dataset=rows)
    trainer.train()
    return trainer


class LightningModel(lightning.LightningModule):
    def __init__(self, width=8):
        super().__init__()
        self.save_hyperparameters()
        self.network = network()

    def training_step(self, batch):
        loss = self.network(batch).square().mean()
        self.log("lightning_loss", loss, prog_bar=True)
        return loss

    def configure_optimizers(self):
        return torch.optim.AdamW(self.parameters())


def with_lightning(folder):
    model = LightningModel()
    trainer = lightning.Trainer(
        accelerator="cpu",
        max_steps=STEPS,
        log_every_n_steps=10,
        logger=lightning.pytorch.loggers.CSVLogger(folder),
        enable_progress_bar=False,
    )
    trainer.fit(model, torch.utils.data.DataLoader(torch.randn(32, 4), batch_size=4, shuffle=True))
    return trainer


def digest(model):
    weights = b"".join(it.detach().numpy().tobytes() for it in model.parameters())
    return hashlib.sha256(weights + torch.get_rng_state().numpy().tobytes()).hexdigest()


if __name__ == "__main__":
    digests = {
        "transformers": digest(with_transformers("trainer").model),
        "lightning": digest(with_lightning("lightning").model),
    }
    join_group()
    model = with_torch()
    torch.save(model.state_dict(), "model.pt")
    with open(sys.argv[1], "w") as file:
        json.dump({**digests, "torch": digest(model)}, file)
    torch.distributed.destroy_process_group()
