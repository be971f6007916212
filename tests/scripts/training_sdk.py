"""Runs the nine jobs of the Kubeflow training SDK's end-to-end tests, with their client and images.

training_sdk.py KUBECONFIG
"""

import sys
import time
from typing import Any

from kubeflow import training
from kubeflow.training import TrainingClient, constants
from kubernetes.client import (
    V1Container,
    V1ObjectMeta,
    V1PodSpec,
    V1PodTemplateSpec,
    V1ResourceRequirements,
)

KUBECONFIG = sys.argv[1]


def container(name: str, image: str, memory: str, cpu: str, **program: list[str]) -> V1Container:
    """A container of a job."""
    limits = V1ResourceRequirements(limits={"memory": memory, "cpu": cpu})
    return V1Container(name=name, image=image, resources=limits, **program)


def job(kind: str, name: str, roles: dict[str, tuple[int, V1Container]], **policy: str) -> Any:
    """A job of any kind."""
    specs = {
        role: training.KubeflowOrgV1ReplicaSpec(
            replicas=count,
            restart_policy="OnFailure",
            template=V1PodTemplateSpec(
                metadata=V1ObjectMeta(labels={constants.ISTIO_SIDECAR_INJECTION: "false"}),
                spec=V1PodSpec(containers=[program]),
            ),
        )
        for role, (count, program) in roles.items()
    }
    field = {"TFJob": "tf", "XGBoostJob": "xgb"}.get(kind, kind.removesuffix("Job").lower())
    policy = training.KubeflowOrgV1RunPolicy(clean_pod_policy="None", **policy)
    spec = getattr(training, f"KubeflowOrgV1{kind}Spec")
    return getattr(training, f"KubeflowOrgV1{kind}")(
        api_version=constants.API_VERSION,
        kind=kind,
        metadata=V1ObjectMeta(name=name, namespace="default"),
        spec=spec(run_policy=policy, **{f"{field}_replica_specs": specs}),
    )


def ends_well(client: TrainingClient, name: str, says: str) -> None:
    """Waits for a job that has been created, and deletes it."""
    begin = time.monotonic()
    ended = client.wait_for_job_conditions(name, wait_timeout=600, polling_interval=1)
    assert client.is_job_created(job=ended) and client.is_job_succeeded(job=ended), ended.status
    others = [client.is_job_running, client.is_job_restarting, client.is_job_failed]
    assert not any(holds(job=ended) for holds in others), ended.status
    logs = "".join(client.get_job_logs(name, is_master=False)[0].values())
    assert says in logs, (says, logs)
    client.delete_job(name)
    print(f"{client.job_kind} {name}: {time.monotonic() - begin:.0f} s", flush=True)


def runs(kind: str, name: str, roles: dict[str, tuple[int, V1Container]], says: str) -> None:
    """Creates a job, and waits for its end."""
    client = TrainingClient(config_file=KUBECONFIG, job_kind=kind)
    client.create_job(job=job(kind, name, roles))
    assert name in [one.metadata.name for one in client.list_jobs()]
    ends_well(client, name, says)


def pytorch() -> None:
    """Runs jobs with and without another manager, from a function, and from an image."""
    mnist = ["--backend", "gloo", "--epochs", "1"]
    mnist = container("pytorch", "kubeflow/pytorch-dist-mnist:latest", "2Gi", "0.8", args=mnist)
    roles = {"Master": (1, mnist), "Worker": (1, mnist)}
    runs("PyTorchJob", "pytorchjob-e2e", roles, "of 2: accuracy=")

    client = TrainingClient(config_file=KUBECONFIG)
    client.create_job(job=job("PyTorchJob", "ours", roles, managed_by="kubeflow.org/training-operator"))
    client.create_job(job=job("PyTorchJob", "theirs", roles, managed_by="kueue.x-k8s.io/multikueue"))
    try:
        client.create_job(job=job("PyTorchJob", "nobodys", roles, managed_by="kueue.x-k8s.io/other-controller"))
    except RuntimeError as error:
        assert "Failed to create PyTorchJob: default/nobodys" in str(error), error
    else:
        raise AssertionError("nobody manages this job")
    names = sorted(one.metadata.name for one in client.list_jobs())
    assert names == ["ours", "theirs"], names
    ends_well(client, "ours", "of 2: accuracy=")
    assert not client.get_job_conditions("theirs")
    client.delete_job("theirs")

    def train() -> None:
        for epoch in range(3):
            print(f"epoch {epoch}")

    client.create_job(name="from-function", train_func=train, num_workers=3)
    pods = ["from-function-master-0", "from-function-worker-0", "from-function-worker-1"]
    client.wait_for_job_conditions("from-function", polling_interval=1)
    assert sorted(client.get_job_pod_names("from-function")) == pods
    ends_well(client, "from-function", "epoch 2")

    client.create_job(name="from-image", base_image="docker.io/hello-world", num_workers=1)
    ends_well(client, "from-image", "Hello from Docker!")


def others() -> None:
    """The other frameworks."""
    program = ["python", "/var/tf_mnist/mnist_with_summaries.py", "--log_dir=/train/logs", "--batch_size=150"]
    image = "gcr.io/kubeflow-ci/tf-mnist-with-summaries:1.0"
    tensorflow = container("tensorflow", image, "4Gi", "1.6", command=program)
    runs("TFJob", "tfjob-mnist", {"Worker": (1, tensorflow)}, "accuracy=")

    program = ["--job_type=Train", "--n_estimators=10", "--model_path=/tmp/xgboost-model"]
    xgboost = container("xgboost", "docker.io/kubeflow/xgboost-dist-iris:latest", "2Gi", "0.8", args=program)
    runs("XGBoostJob", "xgboostjob-iris", {"Master": (1, xgboost), "Worker": (1, xgboost)}, "of 2: loss")

    jax = container("jax", "docker.io/kubeflow/jaxjob-dist-spmd-mnist:latest", "3Gi", "1.2")
    runs("JAXJob", "jaxjob-cpu", {"Worker": (2, jax)}, "of 2: y = 3.00 x + 1.00")

    program = ["-m", "paddle.distributed.launch", "run_check"]
    image = "docker.io/paddlepaddle/paddle:2.4.0rc0-cpu"
    paddle = container("paddle", image, "2Gi", "0.8", command=["python"], args=program)
    runs("PaddleJob", "paddlejob-cpu", {"Worker": (2, paddle)}, "Distributed training completed")

    options = "-np 1 --allow-run-as-root -bind-to none -map-by slot -x LD_LIBRARY_PATH -x PATH -mca pml ob1 -mca btl ^openib"
    program = [*options.split(), "python", "/horovod/examples/pytorch/pytorch_mnist.py", "--epochs", "1"]
    launcher = container("mpi", "horovod/horovod:0.28.1", "1Gi", "0.4", command=["mpirun"], args=program)
    worker = container("mpi", "horovod/horovod:0.28.1", "3Gi", "1.2")
    runs("MPIJob", "mpijob-pytorch", {"Launcher": (1, launcher), "Worker": (1, worker)}, "pi is about 3.14159")


pytorch()
others()
