"""Uses one client library with nothing but the variables of `muster shell-env`."""

import os
import subprocess
import sys
import time

TEAM = "vision"


def kubernetes_client() -> None:
    import kubernetes

    kubernetes.config.load_kube_config()
    core = kubernetes.client.CoreV1Api()
    core.create_namespaced_config_map(TEAM, {"metadata": {"name": "first"}})

    # The test renews the login and removes the old token while this client exists.
    await_renewal = "touch created; while [ ! -e renewed ]; do sleep 0.1; done"
    subprocess.run(["sh", "-ec", await_renewal], check=True)
    deadline = time.monotonic() + 100
    while True:
        try:
            core.read_namespaced_config_map("first", TEAM)
            return
        except kubernetes.client.ApiException as error:
            assert error.status == 401 and time.monotonic() < deadline, error
            time.sleep(1)


def trainer() -> None:
    from kubeflow.trainer import CustomTrainer, TrainerClient

    client = TrainerClient()
    read = client.backend.core_api.read_namespaced_config_map
    assert read("kubeflow-trainer-public", "kubeflow-system").data["kubeflow_trainer_version"]
    assert client.list_runtimes()
    assert client.list_jobs() == []

    def train() -> None:
        print("trained")

    name = client.train(trainer=CustomTrainer(func=train))
    assert [job.name for job in client.list_jobs()] == [name]
    client.delete_job(name)


def katib() -> None:
    from kubeflow.katib import KatibClient

    assert KatibClient(namespace=TEAM).list_experiments() == []


def kserve_client() -> None:
    import kserve

    assert kserve.KServeClient().is_isvc_ready("chat", namespace=TEAM)


def pipelines() -> None:
    import kfp

    @kfp.dsl.container_component
    def nothing():
        return kfp.dsl.ContainerSpec(image="busybox", command=["true"])

    run = kfp.Client().create_run_from_pipeline_func(nothing)
    assert run.wait_for_run_completion(100).state == "SUCCEEDED"
    assert kfp.Client().list_runs().total_size == 1


def openai_client() -> None:
    import openai

    assert os.environ["OPENAI_BASE_URL"].startswith("https://")
    assert [model.id for model in openai.OpenAI().models.list()] == ["chat"]


globals()[sys.argv[1]]()
