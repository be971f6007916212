"""Trains a tiny model with a framework's callback: callbacks.py FRAMEWORK [offline | nodes]

Importing a framework is slow, so the first generation does as much as one process can: in each save
mode, it resumes from every checkpoint outside Muster. Then it joins the job. There the first two
generations pause until the file `release-GENERATION` exists.

With `nodes`, each rank has a node with its own checkpoint folder; see `check_separate_nodes`.

Every run has to end with the weights of a run without the callback. The models use dropout,
shuffled data and a scheduler, and get worse on the validation data, so the first epoch is the best.
"""

import logging
import os
import shutil
import signal
import sys
import time
import warnings
from pathlib import Path
from unittest import mock

os.environ.setdefault("KERAS_BACKEND", "torch")

import torch
import torch.distributed as dist
from torch.utils.data import DataLoader

import muster

RANK, SIZE = int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1"))
LOCAL_SIZE = int(os.environ.get("LOCAL_WORLD_SIZE", SIZE))
EPOCHS, STEPS_PER_EPOCH = 5, 4
STEPS = EPOCHS * STEPS_PER_EPOCH
EPOCH_ENDS = [4, 8, 12, 16, 20]
NO_CALLBACK = object()
# Each step accumulates two batches of two samples.
INPUTS = torch.rand(STEPS_PER_EPOCH * 4 * SIZE, 4, generator=torch.Generator().manual_seed(0))
TRAINING = [{"inputs": row, "labels": row.sum() + 9} for row in INPUTS]
VALIDATION = [{"inputs": row, "labels": row.sum() - 9} for row in INPUTS[:4]]


class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.layers = torch.nn.Sequential(torch.nn.Dropout(0.3), torch.nn.Linear(4, 1))

    def forward(self, inputs, labels):
        return {"loss": (self.layers(inputs).squeeze(1) - labels).square().mean()}


def weights_of(model):
    return [parameter.tolist() for parameter in model.parameters()]


def train_transformers(mode, resume, after_step):
    import transformers

    from muster.transformers import MusterCallback

    result = {}

    class Observer(transformers.TrainerCallback):
        def on_step_end(self, args, state, control, **_):
            after_step(state.global_step)
            control.should_training_stop |= mode == "early" and state.global_step == 10

        def on_epoch_end(self, args, state, control, model, **_):
            result["last"] = weights_of(model)

    options = {
        "steps": {"save_strategy": "steps", "save_steps": 3, "max_steps": 18},
        "epochs": {"save_strategy": "epoch", "load_best_model_at_end": True},
        "best": {"save_strategy": "best", "metric_for_best_model": "loss"},
    }.get(mode, {"save_strategy": "no"})
    arguments = transformers.TrainingArguments(
        f"output-{mode}",
        num_train_epochs=EPOCHS,
        per_device_train_batch_size=2,
        gradient_accumulation_steps=2,
        learning_rate=0.05,
        eval_strategy="no" if mode == "steps" else "epoch",
        use_cpu=True,
        disable_tqdm=True,
        report_to="none",
        **options,
    )
    model = Model()
    trainer = transformers.Trainer(
        model, arguments, train_dataset=TRAINING, eval_dataset=VALIDATION, callbacks=[Observer()]
    )
    trainer.remove_callback(transformers.PrinterCallback)
    if resume is NO_CALLBACK:
        trainer.train()
    else:
        callback = MusterCallback(trainer, resume)
        trainer.add_callback(callback)
        trainer.train(callback.resume_path)
    assert arguments.output_dir == f"output-{mode}"
    result.setdefault("last", weights_of(model))
    if mode == "best":
        trainer._load_best_model()
    if mode == "epochs" and isinstance(resume, muster.Checkpoint) and resume.step == STEPS:
        # No epoch has run, and the Trainer has replaced the last weights with the best.
        del result["last"]
    return {**result, "best": weights_of(model)}


def train_lightning(mode, resume, after_step):
    import lightning
    from lightning.pytorch.callbacks import ModelCheckpoint
    from torchdata.stateful_dataloader import StatefulDataLoader
    from torchdata.stateful_dataloader.sampler import StatefulDistributedSampler

    from muster.lightning import MusterCallback

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.model = Model()

        def training_step(self, batch):
            return self.model(**batch)["loss"]

        def on_train_batch_end(self, outputs, batch, index):
            if index % 2:
                after_step(self.global_step)
                self.trainer.should_stop |= mode == "early" and self.global_step == 10

        def validation_step(self, batch):
            self.log("loss", self.model(**batch)["loss"], sync_dist=True)

        def configure_optimizers(self):
            optimizer = torch.optim.Adam(self.parameters(), 0.05)
            scheduler = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, "min", 0.5, 0)
            return [optimizer], [{"scheduler": scheduler, "monitor": "loss"}]

    logging.getLogger("lightning.pytorch").setLevel(logging.ERROR)
    if resume is NO_CALLBACK:
        callback, path = ModelCheckpoint(f"output-{mode}", monitor="loss"), None
    else:
        callback = MusterCallback(resume, **schedule_of(mode, monitor="loss"))
        path = callback.resume_path
    trainer = lightning.Trainer(
        accelerator="cpu",
        strategy="ddp" if SIZE > 1 else "auto",
        num_nodes=SIZE // LOCAL_SIZE,
        devices=LOCAL_SIZE,
        accumulate_grad_batches=2,
        callbacks=[callback],
        enable_progress_bar=False,
        enable_model_summary=False,
        logger=False,
        **({"max_steps": 18, "val_check_interval": 4} if mode == "steps" else {"max_epochs": 5}),
    )
    module = Module()
    loader_type = StatefulDataLoader if mode == "stateful" else DataLoader
    sampler = StatefulDistributedSampler(TRAINING) if mode == "stateful" and SIZE > 1 else None
    loaders = loader_type(TRAINING, 2, shuffle=not sampler, sampler=sampler), DataLoader(VALIDATION)
    trainer.fit(module, *loaders, ckpt_path=path)
    result = {"last": weights_of(module)}
    if mode in ("epochs", "best"):
        trainer.validate(module, loaders[1], ckpt_path="best", verbose=False)
        result["best"] = weights_of(module)
    return result


def train_keras(mode, resume, after_step):
    import keras

    from muster.keras import MusterCallback

    result = {}

    class Observer(keras.callbacks.Callback):
        def on_epoch_begin(self, epoch, logs):
            self.epoch = epoch

        def on_train_batch_end(self, batch, logs):
            if logs:
                step = self.epoch * STEPS_PER_EPOCH + batch + 1
                after_step(step)
                self.model.stop_training |= mode == "early" and step == 10

        def on_epoch_end(self, epoch, logs):
            if resume is NO_CALLBACK and epoch == 0 and mode in ("epochs", "best"):
                result["best"] = weights()

    def weights():
        return [array.tolist() for array in model.get_weights()]

    keras.utils.set_random_seed(0)
    dropout = keras.layers.Dropout(0.3, seed=RANK)
    model = keras.Sequential([keras.Input((4,)), dropout, keras.layers.Dense(1)])
    rate = keras.optimizers.schedules.CosineDecay(0.05, STEPS)
    model.compile(optimizer=keras.optimizers.Adam(rate), loss="mse")
    callbacks = [Observer()]
    if resume is not NO_CALLBACK:
        callbacks.append(MusterCallback(resume, **schedule_of(mode, monitor="val_loss")))
    inputs = INPUTS[RANK::SIZE].numpy()
    model.fit(
        inputs,
        inputs.sum(1) + 9,
        validation_data=(inputs, inputs.sum(1) - 9),
        batch_size=4,
        epochs=EPOCHS,
        callbacks=callbacks,
        verbose=0,
    )
    result["last"] = weights()
    if resume is not NO_CALLBACK and mode in ("epochs", "best"):
        barrier()
        model.load_weights(callbacks[-1].best_model_path)
        result["best"] = weights()
    return result


def schedule_of(mode, monitor):
    return {
        "steps": {"every_n_steps": 3, "every_n_epochs": None},
        "epochs": {"monitor": monitor},
        "best": {"every_n_epochs": None, "monitor": monitor},
    }.get(mode, {"every_n_epochs": None})


def barrier():
    if SIZE > 1:
        dist.barrier()


def assert_same(result, reference, description):
    expected = {name: reference[name] for name in result}
    assert result and result == expected, f"{description}: {result} is not {expected}"


def check_mode(train, mode, saved_steps, requested_steps=()):
    """Trains outside Muster, where every checkpoint stays, and then resumes from each."""

    def request(step):
        muster._session.should_save = step in requested_steps

    def run(resume, folder, after_step):
        with mock.patch.dict(os.environ), mock.patch.object(muster, "_session", None):
            os.environ.pop("MUSTER_SOCKET", None)
            os.environ.pop("MUSTER_JOB_UID", None)
            muster.init(folder)
            result = train(mode, resume, after_step)
        barrier()
        return result

    reference = train(mode, NO_CALLBACK, lambda _: None)
    assert_same(run(None, mode, request), reference, f"{mode}, undisturbed")
    folders = {int(path.name.removeprefix("step-")): path for path in Path(mode).iterdir()}
    assert sorted(folders) == saved_steps, f"{mode} has saved {sorted(folders)}"
    for step in saved_steps:
        resume, steps = muster.Checkpoint(step, folders[step].absolute()), []
        result = run(resume, f"{mode}-from-{step}", steps.append)
        assert steps == list(range(step + 1, saved_steps[-1] + 1)), f"{mode} from {step}: {steps}"
        assert_same(result, reference, f"{mode}, resumed from step {step}")


class Disturbance:
    """Pauses within an epoch for the test's request, and kills a rank after the first request."""

    def __init__(self):
        self.generation = int(os.environ["MUSTER_GENERATION"])
        self.was_requested = False
        session, report = muster._session, muster._session.step

        def report_and_watch(*arguments):
            report(*arguments)
            self.was_requested |= session.should_save

        session.step = report_and_watch

    def after_step(self, step):
        if self.generation == 1 and self.was_requested:
            if RANK == SIZE - 1:
                os.kill(os.getpid(), signal.SIGKILL)
        elif step >= {1: 6, 2: 10}.get(self.generation, STEPS + 1):
            print(f"rank {RANK} pauses in generation {self.generation}", flush=True)
            while not Path(f"release-{self.generation}").exists():
                time.sleep(0.05)
            # The remaining steps must not end before the request has reached this replica.
            time.sleep(2)


def check_separate_nodes(train):
    """The first generation trains to the end, and loses a rank. The second resumes with the best
    checkpoint only on rank 1's node, as if rank 0 had moved, and then without any copy of it."""
    reference = train("epochs", NO_CALLBACK, lambda _: None)
    resume = muster.init(f"disk-{RANK}", replicate=True, keep=2)
    if not resume:
        assert_same(train("epochs", None, lambda _: None), reference, "undisturbed")
        print(f"rank {RANK} has the best weights without a restart", flush=True)
        barrier()
        Path("undisturbed").touch()
        if RANK == 1:
            os.kill(os.getpid(), signal.SIGKILL)
        signal.pause()

    assert Path("undisturbed").exists(), "the first generation has failed"
    root = resume.folder.parent
    best = root / f"step-{EPOCH_ENDS[0]:08}-g1"
    if RANK == 1:
        shutil.copytree(Path("disk-0", root.name, best.name), best, dirs_exist_ok=True)
    barrier()
    if RANK == 0:
        shutil.rmtree(best)
    barrier()
    assert_same(train("epochs", resume, lambda _: None), reference, "after the move")
    print(f"rank {RANK} has the best weights after the move", flush=True)

    barrier()
    if RANK == 1:
        shutil.rmtree(best)
    barrier()
    try:
        train("epochs", resume, lambda _: None)
    except (muster.Error, FileNotFoundError) as error:
        print(f"rank {RANK} fails without the best weights: {error}", flush=True)
    else:
        raise AssertionError("the training has ended without its best weights")


def main():
    framework, is_offline = sys.argv[1], "offline" in sys.argv
    train = globals()[f"train_{framework}"]
    warnings.simplefilter("ignore")
    if SIZE > 1:
        dist.init_process_group("gloo")
    if "nodes" in sys.argv:
        check_separate_nodes(train)
        barrier()
        return
    if is_offline or os.environ["MUSTER_GENERATION"] == "1":
        last = [STEPS] if framework == "keras" else []
        check_mode(train, "steps", [3, 6, 9, 12, 15, 18, *last])
        check_mode(train, "epochs", EPOCH_ENDS)
        check_mode(train, "best", [4, STEPS])
        check_mode(train, "requested", [1, 7, 8, 13, STEPS], requested_steps=[1, 7, 8, 13])
        check_mode(train, "early", [10])
        if framework == "lightning":
            check_mode(train, "stateful", [7, 8, 13, STEPS], requested_steps=[7, 8, 13])
        print(f"rank {RANK} has checked every mode", flush=True)
    if not is_offline:
        resume = muster.init(keep=2)
        print(f"rank {RANK} resumes from step {resume.step if resume else 0}.", flush=True)
        result = train("epochs", resume, Disturbance().after_step)
        assert_same(result, train("epochs", NO_CALLBACK, lambda _: None), "in the job")
        print(f"rank {RANK} ends with the weights of an undisturbed run", flush=True)
    barrier()


main()
