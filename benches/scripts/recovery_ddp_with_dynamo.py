"""The training of recovery_ddp.py, with the module that torch would import on first use."""

import torch._dynamo  # noqa: F401, I001

import recovery_ddp  # noqa: F401
