"""A Trainer script whose steps take 50 ms, as if on a GPU. Each rank tells of its first step."""

import os
import time
from typing import Any

import torch
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainerCallback, TrainingArguments

import muster
from muster.transformers import MusterCallback


class Pace(TrainerCallback):
    has_stepped = False

    def on_step_end(self, *_: Any, **__: Any) -> None:
        if not self.has_stepped:
            self.has_stepped = True
            with open("stepped", "a") as file:
                file.write(f"{os.getpid()} {torch.__file__}\n")
        time.sleep(0.05)


resume = muster.init(every=2)
model = GPT2LMHeadModel(GPT2Config(vocab_size=64, n_embd=16, n_layer=1, n_head=1))
arguments = TrainingArguments(
    max_steps=1_000_000, save_strategy="no", use_cpu=True, disable_tqdm=True, report_to="none"
)
texts = [{"input_ids": ids, "labels": ids} for ids in torch.arange(4096).remainder(64).split(16)]
trainer = Trainer(model, arguments, train_dataset=texts, callbacks=[Pace()])
callback = MusterCallback(trainer, resume)
trainer.add_callback(callback)
trainer.train(callback.resume_path)
