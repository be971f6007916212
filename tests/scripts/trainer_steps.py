"""Prints the state, the steps and the logs of a TrainJob, as Kubeflow's SDK reports them.

Usage: trainer_steps.py KUBECONFIG JOB
"""

import sys

from kubeflow.common.types import KubernetesBackendConfig
from kubeflow.trainer import TrainerClient


def main(kubeconfig: str, name: str) -> None:
    client = TrainerClient(KubernetesBackendConfig(config_file=kubeconfig, namespace="default"))
    job = client.get_job(name)
    print(job.status)
    for step in sorted(job.steps, key=lambda step: step.name):
        log = " ".join(client.get_job_logs(name, step=step.name))
        print(f"{step.name} {step.status}: {log}")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2])
