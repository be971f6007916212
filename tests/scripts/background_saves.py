"""Trains with a loader that forks, and is killed: background_saves.py FRAMEWORKS [FAULT...]

FRAMEWORKS is transformers, lightning, or both with a comma. The script saves every fourth step, and
Muster then does too. Generation N of a job suffers the N-th FAULT, which is EVENT:STEP. At `write`,
half of a file of that checkpoint is on the disk. At `step`, the last checkpoint is committed. Until
the fault, each of Muster's files is held back until two more steps have changed the weights.
"""

import hashlib
import os
import signal
import sys
import threading
import warnings

import lightning
import torch
import transformers
from torch.utils.data import DataLoader

RANK, SIZE = int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1"))
GENERATION = int(os.environ.get("MUSTER_GENERATION", "1"))
FAULT = [*sys.argv[2:], None][min(GENERATION, len(sys.argv) - 1) - 1]
ON_CPU = "SIMGPU_CARDS" not in os.environ
STEPS, SAVE_STEPS = 19, 4
progress = {"step": 0}
stepped = threading.Condition()
save = torch.save


def finish_step(step):
    with stepped:
        progress["step"] = step
        stepped.notify_all()
    if f"step:{step}" == FAULT and RANK == 0:
        for thread in threading.enumerate():
            if thread.name == "muster-checkpoint":
                thread.join()
        os.kill(os.getpid(), signal.SIGKILL)


def save_late(state, path, *arguments, **options):
    if not FAULT or not threading.current_thread().name.startswith("muster-save"):
        return save(state, path, *arguments, **options)
    step = int(str(path).rpartition(".staging-step-")[2][:8])
    with stepped:
        stepped.wait_for(lambda: progress["step"] >= step + 2)
    save(state, path)
    print(f"written in the background: {path.name}", flush=True)
    if f"write:{step}" == FAULT:
        os.truncate(path, path.stat().st_size // 2)
        os.kill(os.getpid(), signal.SIGKILL)


class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.first, self.second = torch.nn.Linear(8, 8), torch.nn.Linear(8, 8)
        self.dropout = torch.nn.Dropout(0.2)

    def forward(self, inputs):
        return {"loss": (self.second(self.dropout(self.first(inputs))) - inputs).square().mean()}


class TrainerFaults(transformers.TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        finish_step(state.global_step)


class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.model = Model()

    def training_step(self, batch):
        return self.model(**batch)["loss"]

    def on_train_batch_end(self, *_):
        finish_step(self.global_step)

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), 0.01)


def train_transformers(rows):
    arguments = transformers.TrainingArguments(
        "trainer",
        max_steps=STEPS,
        save_steps=SAVE_STEPS,
        per_device_train_batch_size=2,
        learning_rate=0.01,
        dataloader_num_workers=1,
        ddp_find_unused_parameters=False,
        use_cpu=ON_CPU,
        disable_tqdm=True,
        report_to="none",
    )
    trainer = transformers.Trainer(Model(), arguments, None, rows, callbacks=[TrainerFaults()])
    trainer.train()
    return trainer.model


def train_lightning(rows):
    module = Module()
    trainer = lightning.Trainer(
        accelerator="cpu" if ON_CPU else "cuda",
        strategy="ddp",
        devices=SIZE,
        max_steps=STEPS,
        callbacks=[lightning.pytorch.callbacks.ModelCheckpoint(every_n_train_steps=SAVE_STEPS)],
        logger=False,
        enable_progress_bar=False,
        enable_model_summary=False,
    )
    trainer.fit(module, DataLoader(rows, 2, shuffle=True, num_workers=1))
    return module


warnings.simplefilter("ignore")
torch.save = save_late
# Forked workers inherit the copies of the state.
torch.multiprocessing.set_start_method("fork")
for framework in sys.argv[1].split(","):
    torch.manual_seed(0)
    train = train_transformers if framework == "transformers" else train_lightning
    model = train([{"inputs": row} for row in torch.rand(6 * SIZE, 8)])
    weights = repr([parameter.tolist() for parameter in model.parameters()])
    if RANK == 0:
        print(f"result of {framework}: {hashlib.sha256(weights.encode()).hexdigest()}", flush=True)
