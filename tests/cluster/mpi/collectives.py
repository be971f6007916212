"""Communicates in every direction, and prints the result and the host of each rank."""

import json
import os
import socket
import time

from mpi4py import MPI

world = MPI.COMM_WORLD
rank, size = world.rank, world.size

factor = world.bcast(7 if rank == 0 else None)
share = world.scatter([index + 1 for index in range(size)] if rank == 0 else None)
total = world.allreduce(share * factor * int(os.environ["SCALE"]))
received = world.sendrecv(total + rank, dest=(rank + 1) % size, source=(rank - 1) % size)
results = world.gather([factor, share, total, received])

# DeepSpeed takes the number of earlier ranks with the same host name for the local rank.
name = MPI.Get_processor_name()
names = world.allgather(name)
generation = int(os.environ.get("MUSTER_GENERATION", 0))
# The names that Muster has given must resolve.
for given in filter(None, world.allgather("NCCL_HOSTID" in os.environ and name)):
    socket.gethostbyname(given)
with open("/proc/sys/kernel/random/boot_id") as boot:
    default_nccl_host = socket.gethostname() + boot.read().strip()
hosts = world.gather(
    {
        "replica": os.environ.get("MUSTER_REPLICA"),
        "local_rank": names[:rank].count(name),
        "gpus": os.environ.get("CUDA_VISIBLE_DEVICES"),
        "nccl_host": os.environ.get("NCCL_HOSTID", default_nccl_host),
        "cores": len(os.sched_getaffinity(0)),
        "is_in_own_folder": os.path.samefile(".", os.environ.get("MUSTER_FOLDER_COPY", ".")),
    }
)

if rank == 0:
    print("REPORT", generation, json.dumps({"results": results, "hosts": hosts}), flush=True)
# The test kills a process in each of the first two generations.
if generation in (1, 2):
    time.sleep(600)
