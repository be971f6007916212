"""A Trainer script that does not import Muster, and notes how long its parts take.

Its model is tiny, and a step takes 50 ms as if on a GPU. Each rank tells of its first step in
`stepped`, and rank 0 appends lines of the form `NAME NUMBER` to `measured`.

| variable | effect |
|---|---|
| `GPT2` | trains GPT-2 instead, whose state has 1.4 GiB |
| `STEPS` | ends the training after this step |
| `SAVE_STEPS` | saves with the Trainer at this interval, and resumes from its last checkpoint |
| `DCP` | times `dcp.async_save` with the final state |
"""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any

import torch
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainerCallback, TrainingArguments

started = time.monotonic()
is_large = "GPT2" in os.environ
save_steps = int(os.environ.get("SAVE_STEPS", "0"))
own_seconds: list[float] = []


def note(name: str, value: float) -> None:
    if os.environ.get("RANK", "0") == "0":
        with open("measured", "a") as file:
            file.write(f"{name} {value}\n")


def count_as_own(method: str) -> None:
    original = getattr(Trainer, method)

    def timed(*arguments: Any, **options: Any) -> None:
        before = time.monotonic()
        original(*arguments, **options)
        own_seconds.append(time.monotonic() - before)

    setattr(Trainer, method, timed)


class Pace(TrainerCallback):
    last_end: float | None = None

    def on_step_begin(self, *_: Any, **__: Any) -> None:
        if self.last_end is None:
            # When the step would have begun if the set-up and the loading had taken no time.
            note("launched", time.time() - sum(own_seconds))
        else:
            note("gap", time.monotonic() - self.last_end)

    def on_step_end(self, args: Any, state: Any, *_: Any, **__: Any) -> None:
        if self.last_end is None:
            note("first", state.global_step)
            with open("stepped", "a") as file:
                file.write(f"{os.getpid()} {torch.__file__}\n")
        if not is_large:
            time.sleep(0.05)
        if self.last_end is not None:
            note("step", time.monotonic() - self.last_end)
        self.last_end = time.monotonic()


def last_checkpoint() -> str | None:
    """The Trainer writes its state last, so a kill may have left it empty."""
    states = (it for it in Path("out").glob("*/trainer_state.json") if it.stat().st_size)
    return max((str(it.parent) for it in states), key=lambda it: (len(it), it), default=None)


def time_async_save(trainer: Any) -> None:
    import torch.distributed.checkpoint as dcp

    for _ in range(5):
        before = time.monotonic()
        state = {"model": trainer.model.state_dict(), "optimizer": trainer.optimizer.state_dict()}
        future = dcp.async_save(state, checkpoint_id="dcp")
        note("dcp", time.monotonic() - before)
        future.result()


count_as_own("_load_from_checkpoint")
count_as_own("_load_optimizer_and_scheduler")
config = GPT2Config() if is_large else GPT2Config(vocab_size=64, n_embd=16, n_layer=1, n_head=1)
arguments = TrainingArguments(
    output_dir="out",
    max_steps=int(os.environ.get("STEPS", "1000000")),
    per_device_train_batch_size=1 if is_large else 8,
    save_strategy="steps" if save_steps else "no",
    save_steps=save_steps,
    save_total_limit=2,
    use_cpu=True,
    disable_tqdm=True,
    report_to="none",
)
rows = torch.arange(4096).remainder(64).split(4 if is_large else 16)
texts = [{"input_ids": ids, "labels": ids} for ids in rows]
trainer = Trainer(GPT2LMHeadModel(config), arguments, train_dataset=texts, callbacks=[Pace()])
own_seconds.append(time.monotonic() - started)
trainer.train(last_checkpoint() if save_steps else None)
if "DCP" in os.environ:
    time_async_save(trainer)
