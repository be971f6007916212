"""Trains with the framework in its first argument on two ranks, and prints a digest of the weights.

In a job, it saves every third step and loses rank 1 at step 8. Elsewhere it avoids the module.
"""

import hashlib
import os
import signal
import sys

import torch
import torch.distributed as dist

IS_JOB = "MUSTER_SOCKET" in os.environ
RANK = int(os.environ["RANK"])
STEPS = 14

if IS_JOB:
    import muster


def init():
    resume = muster.init() if IS_JOB else None
    if resume:
        print(f"resumes from step {resume.step}", flush=True)
    return resume


def disturb(step):
    if step == 8 and RANK == 1 and os.environ.get("MUSTER_GENERATION") == "1":
        os.kill(os.getpid(), signal.SIGKILL)


def network():
    layers = [torch.nn.Linear(8, 16), torch.nn.Dropout(0.2), torch.nn.Linear(16, 1)]
    return torch.nn.Sequential(*layers)


def loss_of(model, inputs):
    return torch.nn.functional.mse_loss(model(inputs), inputs.sum(1, keepdim=True))


def with_ddp():
    dist.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(network())
    optimizer = torch.optim.Adam(model.parameters())
    torch.manual_seed(RANK)

    resume = init()
    if resume:
        state = torch.load(resume.path(f"{RANK}.pt"))
        model.load_state_dict(state["model"])
        optimizer.load_state_dict(state["optimizer"])
        torch.set_rng_state(state["random"])

    for step in range(resume.step + 1 if resume else 1, STEPS + 1):
        disturb(step)
        optimizer.zero_grad()
        loss_of(model, torch.randn(4, 8)).backward()
        optimizer.step()
        if IS_JOB and step % 3 == 0:
            muster.step(step)
            state = {"model": model.state_dict(), "optimizer": optimizer.state_dict()}
            with muster.checkpoint(step) as ckpt:
                torch.save({**state, "random": torch.get_rng_state()}, ckpt.path(f"{RANK}.pt"))
    return model


def with_hydra():
    import hydra

    start, models = os.getcwd(), []

    @hydra.main(version_base=None)
    def main(_):
        assert os.getcwd() != start
        models.append(with_ddp())

    main()
    return models[0]


def with_transformers():
    import transformers

    class Disturbance(transformers.TrainerCallback):
        def on_step_end(self, args, state, control, **_):
            disturb(state.global_step)

    config = transformers.GPT2Config(vocab_size=64, n_embd=16, n_layer=1, n_head=1)
    model = transformers.GPT2LMHeadModel(config)
    arguments = transformers.TrainingArguments(
        max_steps=STEPS,
        per_device_train_batch_size=4,
        save_strategy="steps" if IS_JOB else "no",
        save_steps=3,
        use_cpu=True,
        disable_tqdm=True,
        report_to="none",
    )
    texts = [{"input_ids": ids, "labels": ids} for ids in torch.randint(64, (40, 8))]
    trainer = transformers.Trainer(model, arguments, train_dataset=texts, callbacks=[Disturbance])

    resume_path = None
    if IS_JOB:
        from muster.transformers import MusterCallback

        callback = MusterCallback(trainer, init())
        trainer.add_callback(callback)
        resume_path = callback.resume_path
    trainer.train(resume_path)
    return model


def with_lightning():
    import lightning

    class Sum(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.net = network()

        def training_step(self, inputs):
            disturb(self.global_step + 1)
            return loss_of(self.net, inputs)

        def configure_optimizers(self):
            return torch.optim.Adam(self.parameters())

    model, callbacks = Sum(), []
    data = torch.utils.data.DataLoader(torch.randn(40, 8), batch_size=4, shuffle=True)
    if IS_JOB:
        from muster.lightning import MusterCallback

        callbacks.append(MusterCallback(init(), every_n_steps=3, every_n_epochs=None))

    devices = int(os.environ["LOCAL_WORLD_SIZE"])
    trainer = lightning.Trainer(
        accelerator="cpu",
        strategy="ddp",
        num_nodes=2 // devices,
        devices=devices,
        max_steps=STEPS,
        callbacks=callbacks,
        enable_checkpointing=IS_JOB,
        enable_progress_bar=False,
        logger=False,
    )
    trainer.fit(model, data, ckpt_path=callbacks[0].resume_path if IS_JOB else None)
    return model


torch.set_num_threads(1)
torch.manual_seed(0)
trained = globals()[f"with_{sys.argv.pop(1)}"]()
weights = torch.nn.utils.parameters_to_vector(trained.parameters()).detach().numpy()
# One write, so that the lines of the ranks do not mix under torchrun.
sys.stdout.write(f"weights: {hashlib.sha256(weights.tobytes()).hexdigest()}\n")
sys.stdout.flush()
dist.barrier()
dist.destroy_process_group()
