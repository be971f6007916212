"""Committed checkpoints for Keras, which averages the gradients of torch's process group.

muster run --nproc-per-node 2 --packages "torch, keras>=3.16" -- python with_keras.py
"""

import os

os.environ["KERAS_BACKEND"] = "torch"

import keras
import torch
import torch.distributed as dist

import muster
from muster.keras import MusterCallback

dist.init_process_group("gloo")
resume = muster.init(every=300)
first = resume.step + 1 if resume else 1
print(f"rank {dist.get_rank()} (pid {os.getpid()}) starts at step {first}")

keras.utils.set_random_seed(0)
model = keras.Sequential([keras.Input((16,)), keras.layers.Dense(1)])
model.compile(optimizer="adam", loss="mse")
torch.manual_seed(dist.get_rank())
inputs = torch.randn(4096, 16)
model.fit(
    inputs,
    inputs.sum(1, keepdim=True),
    batch_size=64,
    epochs=10_000,
    # An epoch of this example is too short to save after each.
    callbacks=[MusterCallback(resume, every_n_epochs=None)],
    verbose=0,
)
dist.destroy_process_group()
