"""Lets DeepSpeed find its peers, prints its port and their jobs, and keeps the port open."""

import json
import os
import sys
import time

import deepspeed
import torch.distributed as dist

options = {"distributed_port": int(sys.argv[1])} if sys.argv[1:] else {}
deepspeed.init_distributed("gloo", **options)
jobs = [""] * dist.get_world_size()
dist.all_gather_object(jobs, os.environ["MUSTER_REPLICA"].partition("-")[0])
if dist.get_rank() == 0:
    print("REPORT", json.dumps({"port": int(os.environ["MASTER_PORT"]), "jobs": jobs}), flush=True)
time.sleep(600)
