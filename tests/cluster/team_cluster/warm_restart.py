"""Uses the usual libraries on several ranks, and tells whether their imports ran ahead."""

import hashlib
import os
import socket
import sys
import time
from pathlib import Path

import datasets  # noqa: F401
import lightning  # noqa: F401
import psutil
import torch
import wandb
from transformers import Trainer  # noqa: F401

modules = hashlib.sha256(" ".join(sorted(sys.modules)).encode()).hexdigest()
heartbeat = Path(f"alive-{os.environ['RANK']}")
is_warm = heartbeat.exists() and psutil.Process().create_time() < heartbeat.stat().st_mtime
# This needs the folder that wandb has made on import.
wandb.Html("<p>text</p>")

torch.distributed.init_process_group("gloo")
torch.distributed.all_reduce(torch.ones(1))
place = f"{socket.gethostname()} {os.getpid()}"
sys.stdout.write(f"started: {place} warm={is_warm} {modules} {os.environ['RANK']}\n")
while True:
    heartbeat.touch()
    torch.distributed.all_reduce(torch.ones(1))
    time.sleep(0.2)
