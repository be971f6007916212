"""Trains with the Trainer and then with Lightning, and is killed: background_saves.py [FAULT...]

Generation N of a job suffers the N-th FAULT, which is FRAMEWORK:EVENT:STEP. At the event `write`,
half of a file of that checkpoint is on the disk. At `step`, the last checkpoint is committed.
The script saves every fourth step, and Muster then does too. Each of Muster's files is held back
until two more steps have changed the weights, and the loader forks its workers meanwhile.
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
FAULT = [*sys.argv[1:], None][min(int(os.environ.get("MUSTER_GENERATION", "1")), len(sys.argv)) - 1]
ON_CPU = "SIMGPU_CARDS" not in os.environ
STEPS, SAVE_STEPS = 19, 4
progress = {"framework": "", "step": 0}
stepped = threading.Condition()
save = torch.save


def finish_step(framework, step):
    with stepped:
        progress.update(framework=framework, step=step)
        stepped.notify_all()
    if f"{framework}:step:{step}" == FAULT and RANK == 0:
        for thread in threading.enumerate():
            if thread.name == "muster-checkpoint":
                thread.join()
        os.kill(os.getpid(), signal.SIGKILL)


def save_late(state, path, *arguments, **options):
    if not threading.current_thread().name.startswith("muster-save"):
        return save(state, path, *arguments, **options)
    step = int(str(path).rpartition(".staging-step-")[2][:8])
    with stepped:
        stepped.wait_for(lambda: progress["step"] >= step + 2)
    save(state, path)
    print(f"written in the background: {progress['framework']} {path.name}", flush=True)
    if f"{progress['framework']}:write:{step}" == FAULT:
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
        finish_step("transformers", state.global_step)


class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.model = Model()

    def training_step(self, batch):
        return self.model(**batch)["loss"]

    def on_train_batch_end(self, *_):
        finish_step("lightning", self.global_step)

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
results = []
for train in (train_transformers, train_lightning):
    finish_step("", 0)
    torch.manual_seed(0)
    model = train([{"inputs": row} for row in torch.rand(6 * SIZE, 8)])
    results.append(repr([parameter.tolist() for parameter in model.parameters()]))
if RANK == 0:
    print("result", *(hashlib.sha256(it.encode()).hexdigest()[:12] for it in results), flush=True)
