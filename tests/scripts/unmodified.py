"""Trains two folds without importing Muster: unmodified.py FRAMEWORK [FAULT...]

FRAMEWORK is transformers, lightning or pytorch_lightning. Generation N of a job suffers the N-th
FAULT, which is FOLD:EVENT:STEP. The events are `step`, `save` (after the script's own), `commit`
(within Muster's save) and `end`, at which a rank is killed; `signal`, at which the script ends its
training because of SIGUSR1 and is then killed; and `slow`, from which the training crawls until it
is stopped. The result of each fold is printed as a line of JSON.

The folds differ only in their data and their folders. With SKIP=1, a finished fold is skipped.
While the file `crawl` exists, each step takes seconds.
"""

import hashlib
import importlib
import json
import os
import signal
import sys
import threading
import time
import warnings
from pathlib import Path

import torch
from torch.utils.data import DataLoader

RANK, SIZE = int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1"))
LOCAL_SIZE = int(os.environ.get("LOCAL_WORLD_SIZE", SIZE))
GENERATION = int(os.environ.get("MUSTER_GENERATION", "1"))
FAULT = [*sys.argv[2:], None][min(GENERATION, len(sys.argv) - 1) - 1]
EPOCHS, STEPS_PER_EPOCH = 4, 6
signals = []
signal.signal(signal.SIGUSR1, lambda number, _: signals.append(number))


def reach(fold, event, step):
    if f"{fold}:{event}:{step}" == FAULT and RANK == 0:
        # On a busy machine, the last checkpoint may still be unfinished after several steps.
        for thread in threading.enumerate():
            if thread.name == "muster-checkpoint" and event != "commit":
                thread.join()
        os.kill(os.getpid(), signal.SIGKILL)
    if event == "step" and f"{fold}:signal:{step}" == FAULT:
        signal.raise_signal(signal.SIGUSR1)
    slow_from = (FAULT or "").partition(f"{fold}:slow:")[2]
    if event == "step" and slow_from and step >= int(slow_from):
        print(f"crawls in generation {GENERATION}", flush=True)
        time.sleep(2)
    if event == "step" and os.path.exists("crawl"):
        print(f"crawls in attempt {os.environ.get('SLURM_RESTART_COUNT', '0')}", flush=True)
        time.sleep(4)


def data(fold):
    """The model gets better on the validation data at first, and then worse."""
    inputs = torch.rand(
        STEPS_PER_EPOCH * 4 * SIZE, 4, generator=torch.Generator().manual_seed(fold)
    )
    training = [{"inputs": row, "labels": row.sum() + 9} for row in inputs]
    return training, [{"inputs": row, "labels": row.sum() + 3} for row in inputs[: 2 * SIZE]]


class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = torch.nn.Sequential(
            torch.nn.Linear(4, 64), torch.nn.Dropout(0.3), torch.nn.Tanh(), torch.nn.Linear(64, 1)
        )

    def forward(self, inputs, labels):
        return {"loss": (self.layers(inputs).squeeze(1) - labels).square().mean()}


def digest(model):
    weights = [parameter.tolist() for parameter in model.parameters()]
    return hashlib.sha256(repr(weights).encode()).hexdigest()[:12]


def train_transformers(fold):
    import transformers

    result, saved_steps = {}, []

    class Faults(transformers.TrainerCallback):
        def on_step_end(self, args, state, control, **_):
            reach(fold, "step", state.global_step)
            control.should_training_stop |= bool(signals)

        def on_save(self, args, state, control, **_):
            saved_steps.append(state.global_step)
            reach(fold, "save", state.global_step)

        def on_train_end(self, *_, **__):
            reach(fold, "end", 0)

    class Trainer(transformers.Trainer):
        def _load_best_model(self):
            result["last"] = digest(self.model)
            super()._load_best_model()

    arguments = transformers.TrainingArguments(
        f"fold-{fold}",
        num_train_epochs=EPOCHS,
        per_device_train_batch_size=2,
        gradient_accumulation_steps=2,
        learning_rate=0.02,
        eval_strategy="steps",
        eval_steps=4,
        save_steps=4,
        logging_steps=5,
        save_total_limit=2,
        load_best_model_at_end=True,
        ddp_find_unused_parameters=False,
        use_cpu="SIMGPU_CARDS" not in os.environ,
        disable_tqdm=True,
        report_to="none",
    )
    torch.manual_seed(0)
    training, validation = data(fold)
    callbacks = [Faults(), transformers.EarlyStoppingCallback(3)]
    trainer = Trainer(Model(), arguments, None, training, validation, callbacks=callbacks)
    trainer.remove_callback(transformers.PrinterCallback)

    def before_saving(*_):
        # The script has saved this step already, so this save is Muster's.
        if trainer.state.global_step in saved_steps:
            reach(fold, "commit", trainer.state.global_step)

    trainer.model.register_state_dict_pre_hook(before_saving)
    output = trainer.train()
    return {
        **result,
        "best": digest(trainer.model),
        "best_path": trainer.state.best_model_checkpoint,
        "steps": output.global_step,
        "loss": output.training_loss,
        "losses": [entry["loss"] for entry in trainer.state.log_history if "loss" in entry],
        "files": sorted(path.name for path in Path(f"fold-{fold}").glob("checkpoint-*")),
    }


def train_lightning(fold):
    name = "lightning.pytorch" if sys.argv[1] == "lightning" else sys.argv[1]
    lightning = importlib.import_module(name)
    result = {}

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.model = Model()

        def training_step(self, batch):
            return self.model(**batch)["loss"]

        def on_train_batch_end(self, outputs, batch, index):
            if index % 2:
                reach(fold, "step", self.global_step)
                self.trainer.should_stop |= bool(signals)

        def validation_step(self, batch):
            self.log("loss", self.model(**batch)["loss"], sync_dist=True)

        def on_save_checkpoint(self, checkpoint):
            if "muster" in sys.modules and not is_saving:
                reach(fold, "commit", self.global_step)

        def on_train_end(self):
            reach(fold, "end", 0)
            result["last"] = digest(self)

        def configure_optimizers(self):
            optimizer = torch.optim.Adam(self.parameters(), 0.01)
            scheduler = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, "min", 0.5, 0)
            return [optimizer], [{"scheduler": scheduler, "monitor": "loss"}]

    class ModelCheckpoint(lightning.callbacks.ModelCheckpoint):
        def on_validation_end(self, trainer, module):
            is_saving.append(True)
            super().on_validation_end(trainer, module)
            is_saving.clear()
            reach(fold, "save", trainer.global_step)

    is_saving = []
    saver = ModelCheckpoint(monitor="loss", save_last=True)
    trainer = lightning.Trainer(
        accelerator="cpu",
        strategy="ddp" if SIZE > 1 else "auto",
        num_nodes=SIZE // LOCAL_SIZE,
        devices=LOCAL_SIZE,
        max_epochs=EPOCHS,
        accumulate_grad_batches=2,
        val_check_interval=8,
        callbacks=[saver],
        default_root_dir=f"fold-{fold}",
        enable_progress_bar=False,
        enable_model_summary=False,
    )
    torch.manual_seed(0)
    module = Module()
    training, validation = data(fold)
    trainer.fit(module, DataLoader(training, 2, shuffle=True), DataLoader(validation))
    trainer.validate(module, DataLoader(validation), ckpt_path="best", verbose=False)
    files = Path(f"fold-{fold}").rglob("*.ckpt")
    return {**result, "best": digest(module), "files": sorted(map(str, files))}


warnings.simplefilter("ignore")
train = train_transformers if sys.argv[1] == "transformers" else train_lightning
for fold in (1, 2):
    finished = Path(f"fold-{fold}.json")
    if not (os.environ.get("SKIP") and finished.exists()):
        result = {**train(fold), "random": torch.rand(1).item()}
        if signals:
            os.kill(os.getpid(), signal.SIGKILL)
        if RANK == 0:
            finished.write_text(json.dumps(result))
        if SIZE > 1:
            torch.distributed.barrier()
if RANK == 0:
    for fold in (1, 2):
        print(f"result {Path(f'fold-{fold}.json').read_text()}", flush=True)
if SIZE > 1:
    torch.distributed.destroy_process_group()
