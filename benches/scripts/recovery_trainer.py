"""A Trainer script whose steps take 50 ms, as if on a GPU. It does not import Muster.

Each rank tells of its first step. With `STEPS`, the training ends, and rank 0 writes its time.
"""

from __future__ import annotations

import os
import time
from typing import Any

import torch
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainerCallback, TrainingArguments


class Pace(TrainerCallback):
    first_step: float | None = None

    def on_step_end(self, args: Any, state: Any, *_: Any, **__: Any) -> None:
        if self.first_step is None:
            self.first_step = time.monotonic()
            with open("stepped", "a") as file:
                file.write(f"{os.getpid()} {torch.__file__}\n")
        time.sleep(0.05)
        if state.global_step == args.max_steps and state.is_world_process_zero:
            with open("result", "w") as file:
                file.write(f"{time.monotonic() - self.first_step} {torch.__file__}")


model = GPT2LMHeadModel(GPT2Config(vocab_size=64, n_embd=16, n_layer=1, n_head=1))
arguments = TrainingArguments(
    max_steps=int(os.environ.get("STEPS", "1000000")),
    save_strategy="no",
    use_cpu=True,
    disable_tqdm=True,
    report_to="none",
)
texts = [{"input_ids": ids, "labels": ids} for ids in torch.arange(4096).remainder(64).split(16)]
Trainer(model, arguments, train_dataset=texts, callbacks=[Pace()]).train()
