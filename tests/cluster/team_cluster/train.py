"""Trains a small BERT with the usual libraries, and prints a digest of its weights."""

import hashlib
import sys

import datasets
import lightning
import torch
import transformers
import wandb
from accelerate import Accelerator
from tqdm import tqdm

torch.set_num_threads(1)
lightning.seed_everything(0)
accelerator = Accelerator(cpu=True)
assert accelerator.num_processes == 2
run = wandb.init(project="test")

tokens = torch.randint(32, (64, 8))
data = datasets.Dataset.from_dict({"input_ids": tokens, "labels": tokens[:, 0] % 2})
loader = torch.utils.data.DataLoader(data.with_format("torch"), batch_size=4)
config = transformers.BertConfig(
    vocab_size=32, hidden_size=16, num_hidden_layers=1, num_attention_heads=2, intermediate_size=16
)
model = transformers.BertForSequenceClassification(config)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
model, optimizer, loader = accelerator.prepare(model, optimizer, loader)

for batch in tqdm(loader):
    loss = model(**batch).loss
    optimizer.zero_grad()
    accelerator.backward(loss)
    optimizer.step()
    run.log({"loss": loss.item()})
run.finish()

weights = torch.nn.utils.parameters_to_vector(model.parameters()).detach().numpy()
# One write, so that the lines of the ranks do not mix under torchrun.
sys.stdout.write(f"weights: {hashlib.sha256(weights.tobytes()).hexdigest()}\n")
accelerator.end_training()
