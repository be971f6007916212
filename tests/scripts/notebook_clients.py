"""Runs in a notebook's cell, and uses Kubeflow's clients without arguments."""

import kfp
import kubernetes
from kubeflow.trainer import TrainerClient
from kubeflow.training import TrainingClient, constants, models

container = {"name": "pytorch", "image": "busybox", "command": ["true"]}
master = models.KubeflowOrgV1ReplicaSpec(replicas=1, template={"spec": {"containers": [container]}})
job = models.KubeflowOrgV1PyTorchJob(
    api_version=constants.API_VERSION,
    kind=constants.PYTORCHJOB_KIND,
    metadata=kubernetes.client.V1ObjectMeta(name="from-a-cell"),
    spec=models.KubeflowOrgV1PyTorchJobSpec(
        pytorch_replica_specs={"Master": master}, run_policy=models.KubeflowOrgV1RunPolicy()
    ),
)
TrainingClient().create_job(job)
assert TrainerClient().list_jobs() == []


@kfp.dsl.container_component
def nothing():
    return kfp.dsl.ContainerSpec(image="busybox", command=["true"])


run = kfp.Client().create_run_from_pipeline_func(nothing)
assert run.wait_for_run_completion(200).state == "SUCCEEDED"

try:
    kubernetes.client.CoreV1Api().list_namespaced_secret("other")
except kubernetes.client.ApiException as error:
    assert error.status == 403, error
    print("all clients", "work")
