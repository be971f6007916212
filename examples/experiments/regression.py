"""Trains a logistic regression for 20 steps. It continues from a checkpoint, if there is one."""

import argparse
from pathlib import Path

import numpy as np

parser = argparse.ArgumentParser()
parser.add_argument("--lr", type=float, default=0.1)
parser.add_argument("--checkpoints", type=Path, help="the folder of the checkpoint")
parser.add_argument("--predictions", type=Path, help="a file for the final predictions")
options = parser.parse_args()

inputs = np.random.default_rng(0).normal(size=(400, 5))
labels = inputs @ np.arange(5) > 0
weights, steps = np.zeros(5), 0
checkpoint = options.checkpoints / "model.npz" if options.checkpoints else None
if checkpoint and checkpoint.exists():
    saved = np.load(checkpoint)
    weights, steps = saved["weights"], int(saved["steps"])

for _ in range(20):
    errors = 1 / (1 + np.exp(-inputs @ weights)) - labels
    weights -= options.lr * inputs.T @ errors / len(labels)
    steps += 1

loss = np.logaddexp(0, np.where(labels, -1, 1) * (inputs @ weights)).mean()
print(f"steps={steps} loss={loss:.5f}")
if checkpoint:
    np.savez(checkpoint, weights=weights, steps=steps)
if options.predictions:
    # The collector must not see a partial file.
    partial = options.predictions.with_suffix(".partial")
    np.savetxt(partial, np.column_stack([inputs @ weights > 0, labels]), fmt="%d")
    partial.rename(options.predictions)
