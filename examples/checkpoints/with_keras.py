"""A callback that gives a Keras training committed checkpoints.

muster run --nproc-per-node 2 --packages torch,keras -- python with_keras.py
"""

import os

os.environ["KERAS_BACKEND"] = "torch"

import keras
import torch
import torch.distributed as dist

import muster


class Checkpoints(keras.callbacks.Callback):
    def on_train_batch_end(self, batch: int, logs: dict[str, float]) -> None:
        step = int(self.model.optimizer.iterations.numpy())
        muster.step(step, loss=logs["loss"])
        if muster.should_save():
            with muster.checkpoint(step) as ckpt:
                if dist.get_rank() == 0:
                    self.model.save(ckpt.path("model.keras"))
        self.model.stop_training |= muster.should_stop()


def average(gradient: torch.Tensor) -> torch.Tensor:
    share = gradient.contiguous() / dist.get_world_size()
    dist.all_reduce(share)
    return share


dist.init_process_group("gloo")
resume = muster.init(every=300)
if resume:
    model = keras.saving.load_model(resume.path("model.keras"))
else:
    keras.utils.set_random_seed(0)
    model = keras.Sequential([keras.Input((16,)), keras.layers.Dense(1)])
    model.compile(optimizer="adam", loss="mse")
for weight in model.trainable_weights:
    weight.value.register_hook(average)

first = int(model.optimizer.iterations.numpy()) + 1
print(f"rank {dist.get_rank()} (pid {os.getpid()}) starts at step {first}")
torch.manual_seed(dist.get_rank())
inputs = torch.randn(4096, 16)
model.fit(
    inputs,
    inputs.sum(1, keepdim=True),
    batch_size=64,
    initial_epoch=first * 64 // len(inputs),
    epochs=10_000,
    callbacks=[Checkpoints()],
    verbose=0,
)
dist.destroy_process_group()
