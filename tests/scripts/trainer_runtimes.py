"""Runs a function on two nodes of built-in runtimes, with the libraries of upstream's images.

Usage: trainer_runtimes.py KUBECONFIG [RUNTIME...]

Without names, it uses every runtime that takes functions.
"""

import sys

from kubeflow.common.types import KubernetesBackendConfig
from kubeflow.trainer import CustomTrainer, TrainerClient
from kubeflow.trainer.types.types import TrainerType

TIMEOUT_SECONDS = 900


def with_torch() -> None:
    import torch
    import torch.distributed as dist

    dist.init_process_group("gloo")
    ranks = torch.ones(1)
    dist.all_reduce(ranks)
    print(f"counted {int(ranks)} ranks")
    dist.destroy_process_group()


def with_jax() -> None:
    import os

    import flax  # noqa: F401
    import jax
    import optax  # noqa: F401
    from jax.experimental.multihost_utils import process_allgather

    jax.distributed.initialize(
        os.environ["JAX_COORDINATOR_ADDRESS"],
        int(os.environ["JAX_NUM_PROCESSES"]),
        int(os.environ["JAX_PROCESS_ID"]),
    )
    print(f"counted {int(process_allgather(1).sum())} ranks")


def with_xgboost() -> None:
    import os

    import numpy as np
    import sklearn  # noqa: F401
    from xgboost import collective
    from xgboost.tracker import RabitTracker

    host = os.environ["DMLC_TRACKER_URI"]
    port = int(os.environ["DMLC_TRACKER_PORT"])
    task = os.environ["DMLC_TASK_ID"]
    if task == "0":
        tracker = RabitTracker(int(os.environ["DMLC_NUM_WORKER"]), host, port)
        tracker.start()
    with collective.CommunicatorContext(
        dmlc_tracker_uri=host, dmlc_tracker_port=port, dmlc_task_id=task
    ):
        print(f"counted {int(collective.allreduce(np.ones(1), collective.Op.SUM)[0])} ranks")
    if task == "0":
        tracker.wait_for()


def with_mpi() -> None:
    from mpi4py import MPI

    print(f"counted {MPI.COMM_WORLD.allreduce(1)} ranks")


def with_deepspeed() -> None:
    import datasets  # noqa: F401
    import deepspeed  # noqa: F401
    import sentencepiece  # noqa: F401
    import transformers  # noqa: F401
    from mpi4py import MPI

    print(f"counted {MPI.COMM_WORLD.allreduce(1)} ranks")


FUNCTIONS = {
    "torch": with_torch,
    "jax": with_jax,
    "xgboost": with_xgboost,
    "mpi": with_mpi,
    "deepspeed": with_deepspeed,
}


def main(kubeconfig: str, names: list[str]) -> None:
    client = TrainerClient(KubernetesBackendConfig(config_file=kubeconfig, namespace="default"))
    runtimes = [client.get_runtime(name) for name in names] or [
        runtime
        for runtime in client.list_runtimes()
        if runtime.trainer.trainer_type == TrainerType.CUSTOM_TRAINER
    ]
    assert runtimes
    for runtime in runtimes:
        trainer = CustomTrainer(func=FUNCTIONS[runtime.trainer.framework], num_nodes=2)
        name = client.train(runtime=runtime, trainer=trainer)
        job = client.wait_for_job_status(
            name, {"Complete", "Failed"}, timeout=TIMEOUT_SECONDS, polling_interval=1
        )
        log = "\n".join(client.get_job_logs(name))
        assert job.status == "Complete" and "counted 2 ranks" in log, (runtime.name, job, log)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
