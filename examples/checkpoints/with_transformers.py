"""Committed checkpoints for Hugging Face's Trainer.

muster run --nproc-per-node 2 --packages "transformers, accelerate" -- python with_transformers.py
"""

import os

import torch
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainingArguments

import muster
from muster.transformers import MusterCallback

resume = muster.init(every=300)
model = GPT2LMHeadModel(GPT2Config(vocab_size=64, n_embd=16, n_layer=1, n_head=1))
arguments = TrainingArguments(
    max_steps=1_000_000,
    save_strategy="no",
    use_cpu=not torch.cuda.is_available(),
    disable_tqdm=True,
    report_to="none",
)
first = resume.step + 1 if resume else 1
print(f"rank {arguments.process_index} (pid {os.getpid()}) starts at step {first}")

texts = [{"input_ids": ids, "labels": ids} for ids in torch.arange(4096).remainder(64).split(16)]
trainer = Trainer(model, arguments, train_dataset=texts)
callback = MusterCallback(trainer, resume)
trainer.add_callback(callback)
trainer.train(callback.resume_path)
