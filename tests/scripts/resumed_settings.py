"""Trains with many settings, without importing Muster: resumed_settings.py [SETTING...]

A setting is FRAMEWORK/NAME, or a framework with all of its settings. The variable PLAN has a pair
SAVE:STOP for each generation of the job that is interrupted. In it, every training saves after the
step SAVE and is abandoned after the step STOP, and then the process fails. So all settings
share the imports of each start. The last generation prints a digest of each model.

The settings whose names begin with `hidden` keep state that Muster does not restore. The
variable RATE_FACTOR multiplies the learning rates.
"""

import gc
import hashlib
import logging
import os
import random
import signal
import sys
import threading
import warnings
from contextlib import suppress

import numpy
import torch
from torch.utils.data import DataLoader, IterableDataset, WeightedRandomSampler

RANK, SIZE = int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1"))
HAS_GPUS = "SIMGPU_CARDS" in os.environ
PLAN = [tuple(map(int, pair.split(":"))) for pair in os.environ.get("PLAN", "").split()]
GENERATION = int(os.environ.get("MUSTER_GENERATION", "1"))
SAVE, STOP = PLAN[GENERATION - 1] if len(PLAN) >= GENERATION else (None, None)
EPOCHS, STEPS_PER_EPOCH, BATCH = 3, 12, 2
RATE_FACTOR = float(os.environ.get("RATE_FACTOR", "1"))
REPORTED_STEP = 30
ROWS = STEPS_PER_EPOCH * BATCH * SIZE


class Abandoned(Exception):
    pass


class Waits:
    """Collects the steps in which Muster's code has waited for a GPU."""

    step = 0
    steps = set()

    @staticmethod
    def note(message, category, filename, *_):
        if "synchronizing CUDA operation" in str(message) and "_muster_hooks" in filename:
            Waits.steps.add(Waits.step)


def learning_rate(name, usual):
    return usual * RATE_FACTOR * (GENERATION if name == "varying-rate" else 1)


def finish_step(step, optimizer):
    if step == REPORTED_STEP:
        say(f"final rate {optimizer.param_groups[0]['lr']:.6g}")
    Waits.step = step
    # Muster notes a step once its values have arrived, and the next step looks for them.
    if HAS_GPUS and step == STOP:
        torch.cuda.synchronize()


def begin_step():
    if Waits.step == STOP:
        raise Abandoned


def say(text):
    # One write, because the ranks share their output under torchrun.
    if RANK == 0:
        sys.stderr.write(f"{text}\n")


def collect_garbage(_):
    """A forked worker aborts if it frees an object of CUDA."""
    gc.collect()


class Rows(torch.utils.data.Dataset):
    def __init__(self, count=ROWS, noise=None, scale=1.0):
        self.inputs = torch.rand(count, 4, generator=torch.Generator().manual_seed(count))
        self.noise, self.scale = noise, scale
        self.generator = numpy.random.default_rng(1)

    def __len__(self):
        return len(self.inputs)

    def __getitem__(self, index):
        row = self.inputs[index] * self.scale
        if self.noise == "global":
            row = row + 0.1 * (torch.rand(4) + random.random() + numpy.random.rand())
        elif self.noise == "own":
            row = row + 0.1 * self.generator.random()
        return {"inputs": row, "labels": row.sum()}


class Stream(IterableDataset):
    """Has no length, and shuffles as it goes."""

    def __init__(self, count=ROWS):
        self.rows = Rows(count)

    def __iter__(self):
        waiting = list(range(len(self.rows)))
        while waiting:
            yield self.rows[waiting.pop(random.randrange(min(len(waiting), 5)))]


class CountingSampler(torch.utils.data.Sampler):
    def __init__(self):
        self.passes = 0

    def __len__(self):
        return ROWS

    def __iter__(self):
        self.passes += 1
        return iter(random.Random(self.passes).sample(range(ROWS), ROWS))


class ShufflingSampler(torch.utils.data.Sampler):
    """Each order depends on the previous one."""

    def __init__(self, indices):
        self.indices, self.random = indices, random.Random(1)

    def __len__(self):
        return ROWS

    def __iter__(self):
        order = [int(index) for index in self.indices]
        self.random.shuffle(order)
        self.indices[:] = torch.tensor(order) if torch.is_tensor(self.indices) else order
        return iter(order)


class EpochSampler(ShufflingSampler):
    def set_epoch(self, epoch):
        self.indices[:] = random.Random(epoch).sample(range(ROWS), ROWS)

    def __iter__(self):
        return iter(list(self.indices))


class RebindingSampler(ShufflingSampler):
    def __init__(self, indices):
        super().__init__(indices)
        self.all = indices

    def __iter__(self):
        self.indices = self.random.sample(self.all, ROWS)
        return iter(self.indices)


class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.backbone = torch.nn.Sequential(torch.nn.Linear(4, 8), torch.nn.Dropout(0.2))
        self.head = torch.nn.Linear(8, 1)

    def forward(self, inputs, labels):
        return {"loss": (self.head(self.backbone(inputs)).squeeze(1) - labels).square().mean()}


def streamed_table():
    import datasets

    rows = [{name: it.tolist() for name, it in row.items()} for row in Rows()]
    return datasets.Dataset.from_list(rows).to_iterable_dataset(2).shuffle(seed=1, buffer_size=5)


def trainer_settings():
    workers = {"dataloader_num_workers": 2}
    persistent = {**workers, "dataloader_persistent_workers": True}
    evaluated = {"eval_strategy": "steps", "eval_steps": 7}
    weighted = WeightedRandomSampler(range(1, ROWS + 1), ROWS)
    return {
        "accumulation": {"data": Rows(2 * ROWS - 3), "gradient_accumulation_steps": 2, **workers},
        "plateau": {"lr_scheduler_type": "reduce_lr_on_plateau", **evaluated},
        "weighted": {"sampler": weighted},
        "weighted-persistent": {"sampler": weighted, **persistent, **evaluated},
        "counting-sampler": {"sampler": CountingSampler()},
        "shuffled-list": {"sampler": ShufflingSampler(list(range(ROWS)))},
        "shuffled-tensor": {"sampler": ShufflingSampler(torch.arange(ROWS))},
        "noise": {"data": Rows(2 * ROWS, "global"), "gradient_accumulation_steps": 2},
        "own-noise": {"data": Rows(noise="own")},
        "noise-in-workers": {"data": Rows(noise="global"), **workers},
        "noise-persistent": {"data": Rows(noise="global"), **persistent},
        "stream": {"data": Stream(2 * ROWS - 2 * SIZE), "gradient_accumulation_steps": 2},
        "streamed-table": {"data": streamed_table()},
        "frozen": {},
        "reference": {},
        "varying-rate": {},
        "hidden-weight": {},
    }


def train_transformers(name, settings):
    import transformers

    data, sampler = settings.pop("data", Rows()), settings.pop("sampler", None)
    hidden = []

    class Events(transformers.TrainerCallback):
        def on_epoch_begin(self, args, state, control, model, **_):
            if name == "frozen":
                model.backbone[1].p += 0.1

        def on_step_end(self, args, state, control, model, **_):
            hidden.append(state.global_step)
            if name == "frozen" and state.global_step == 4:
                model.backbone.requires_grad_(False)
            if name == "reference" and state.global_step % 4 == 0:
                for target, source in zip(trainer.reference.parameters(), model.parameters()):
                    target.data.lerp_(source.data, 0.5)
            control.should_save = state.global_step == SAVE
            finish_step(state.global_step, trainer.optimizer)

    class Trainer(transformers.Trainer):
        def _get_train_sampler(self, *arguments):
            return sampler or super()._get_train_sampler(*arguments)

        def get_train_dataloader(self):
            loader = super().get_train_dataloader()
            if HAS_GPUS:
                loader.base_dataloader.worker_init_fn = collect_garbage
            return loader

        def compute_loss(self, model, inputs, *arguments, **options):
            if model.training:
                begin_step()
            if name == "reference":
                inputs["labels"] = inputs["labels"] + self.reference(**inputs)["loss"].detach()
            if name == "hidden-weight":
                inputs["labels"] = inputs["labels"] + 0.1 * len(hidden)
            return super().compute_loss(model, inputs, *arguments, **options)

    arguments = transformers.TrainingArguments(
        f"transformers-{name}",
        max_steps=EPOCHS * STEPS_PER_EPOCH,
        per_device_train_batch_size=BATCH,
        learning_rate=learning_rate(name, 0.02),
        save_strategy="no",
        ddp_find_unused_parameters=name == "frozen",
        use_cpu=not HAS_GPUS,
        bf16=HAS_GPUS,
        disable_tqdm=True,
        report_to="none",
        **settings,
    )
    trainer = Trainer(Model(), arguments, None, data, Rows(4), callbacks=[Events()])
    # A model that only some ranks have must not make them wait for the others.
    if name == "reference" or RANK == 0:
        trainer.reference = Model().to(arguments.device)
    trainer.remove_callback(transformers.PrinterCallback)
    trainer.train()
    return trainer.model


def lightning_settings():
    from lightning.pytorch import callbacks

    def shuffled(data=None, **options):
        options.update(shuffle=True, worker_init_fn=collect_garbage)
        return DataLoader(data or Rows(), BATCH, **options)

    def sampled(sampler):
        return DataLoader(Rows(), BATCH, sampler=sampler)

    persistent = {"num_workers": 2, "persistent_workers": True}
    short = Rows(5 * BATCH * SIZE, "global")
    return {
        "noise": {"data": shuffled(Rows(noise="global"))},
        "noise-in-workers": {"data": shuffled(Rows(noise="global"), num_workers=2)},
        "noise-persistent": {
            "data": shuffled(Rows(noise="global"), **persistent),
            "validation": DataLoader(Rows(4), **persistent),
        },
        "own-generators": {
            "data": shuffled(Rows(noise="own"), generator=torch.Generator().manual_seed(1))
        },
        "shuffled-array": {"data": sampled(ShufflingSampler(numpy.arange(ROWS)))},
        "shuffled-by-epoch": {"data": sampled(EpochSampler(list(range(ROWS))))},
        "shuffled-copy": {"data": sampled(RebindingSampler(list(range(ROWS))))},
        "two-loaders": {"data": [shuffled(), shuffled(short)]},
        "two-persistent": {"data": [shuffled(), shuffled(short, **persistent)]},
        "reloaded": {
            "data": lambda epoch: shuffled(Rows(scale=epoch + random.random())),
            "reload_dataloaders_every_n_epochs": 2,
        },
        "stream": {"data": DataLoader(Stream(STEPS_PER_EPOCH * BATCH), BATCH)},
        "finetuning": {"data": shuffled(), "callbacks": [callbacks.BackboneFinetuning(1)]},
        "scheduled": {
            "data": shuffled(Rows(2 * ROWS)),
            "callbacks": [callbacks.GradientAccumulationScheduler({0: 2})],
        },
        "two-optimizers": {"data": shuffled()},
        "varying-rate": {"data": shuffled()},
        "hidden-shift": {"data": shuffled()},
    }


def train_lightning(name, settings):
    import lightning

    data, validation = settings.pop("data"), settings.pop("validation", DataLoader(Rows(4)))
    optimizers = 2 if name == "two-optimizers" else 1
    hidden = []

    class Module(Model, lightning.LightningModule):
        def train_dataloader(self):
            return data(self.current_epoch) if callable(data) else data

        def on_train_epoch_start(self):
            if name == "scheduled":
                self.backbone[1].p += 0.1
                data.dataset.scale = 1.0 + self.current_epoch

        def on_before_batch_transfer(self, batch, _):
            if name == "hidden-shift" and self.training:
                hidden.append(self.global_step)
                batch["inputs"] += 0.1 * len(hidden)
            return batch

        def training_step(self, batch):
            begin_step()
            parts = batch if isinstance(batch, list) else [batch]
            if self.automatic_optimization:
                return sum(self(**part)["loss"] for part in parts)
            for optimizer in self.optimizers():
                optimizer.zero_grad()
                self.manual_backward(self(**batch)["loss"])
                optimizer.step()

        def on_train_batch_end(self, *_):
            finish_step(self.global_step // optimizers, self.trainer.optimizers[0])

        def validation_step(self, batch):
            self(**batch)

        def configure_optimizers(self):
            if optimizers == 2:
                return [torch.optim.Adam(it.parameters(), 0.01) for it in self.children()]
            trained = self.head if name == "finetuning" else self
            optimizer = torch.optim.Adam(trained.parameters(), learning_rate(name, 0.001))
            return [optimizer], [torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.9)]

    class ModelCheckpoint(lightning.pytorch.callbacks.ModelCheckpoint):
        def on_train_batch_end(self, trainer, *arguments):
            if trainer.global_step // optimizers == SAVE:
                super().on_train_batch_end(trainer, *arguments)

    trainer = lightning.Trainer(
        accelerator="gpu" if HAS_GPUS else "cpu",
        precision="16-mixed" if HAS_GPUS else "32-true",
        strategy="ddp" if SIZE > 1 else "auto",
        devices=SIZE,
        max_epochs=EPOCHS,
        callbacks=[*settings.pop("callbacks", []), ModelCheckpoint(every_n_train_steps=1)],
        default_root_dir=f"lightning-{name}",
        logger=False,
        enable_progress_bar=False,
        enable_model_summary=False,
        **settings,
    )
    logging.getLogger("lightning.pytorch").setLevel(logging.ERROR)
    module = Module()
    module.automatic_optimization = optimizers == 1
    trainer.fit(module, val_dataloaders=validation)
    return module


FRAMEWORKS = {
    "transformers": (trainer_settings, train_transformers),
    "lightning": (lightning_settings, train_lightning),
}


def run(framework, name):
    settings, train = FRAMEWORKS[framework]
    # This imports the framework, which may draw random numbers.
    settings()
    for seed in (random.seed, numpy.random.seed, torch.manual_seed):
        seed(0)
    # The workers then find only the garbage of this training, and find it quickly.
    gc.freeze()
    say(f"setting {framework}/{name}")
    Waits.step, Waits.steps = 0, set()
    with suppress(Abandoned):
        model = train(name, settings()[name])
        weights = repr([parameter.tolist() for parameter in model.parameters()])
        say(f"result {hashlib.sha256(weights.encode()).hexdigest()[:12]}")
    # Muster may wait at the start, at the end and when it saves.
    if ordinary := Waits.steps - {0, SAVE, EPOCHS * STEPS_PER_EPOCH}:
        say(f"waits after the steps {sorted(ordinary)}")


def main():
    warnings.simplefilter("ignore")
    if HAS_GPUS:
        warnings.filterwarnings("always", ".*synchronizing CUDA operation")
        warnings.showwarning = Waits.note
        torch.cuda.set_device(RANK)
        torch.cuda.set_sync_debug_mode("warn")
    for argument in sys.argv[1:]:
        framework, _, name = argument.partition("/")
        for each in [name] if name else FRAMEWORKS[framework][0]():
            run(framework, each)
    if STOP:
        for thread in threading.enumerate():
            if thread.name == "muster-checkpoint":
                thread.join()
    if SIZE > 1:
        torch.distributed.barrier()
        torch.distributed.destroy_process_group()
    if STOP and GENERATION == 1:
        os.kill(os.getpid(), signal.SIGKILL)
    if STOP:
        # After a second kill, Muster would begin to save at times of its own.
        raise Abandoned


if __name__ == "__main__":
    main()
