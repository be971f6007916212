"""Tests the Python clients of Kubeflow and Kubernetes against a coordinator.

    kubernetes_clients.py KUBECONFIG WHAT

Exits with 0 if all checks pass.
"""

import datetime
import json
import resource
import socket
import ssl
import sys
import threading
import time

from kubernetes import client, config, watch

KUBECONFIG = sys.argv[1]
GROUP, VERSION, NAMESPACE, PLURAL = "kubeflow.org", "v1", "default", "pytorchjobs"


def manifest(name, script="echo hello from $RANK", workers=1, labels=None):
    def role(replicas):
        container = {"name": "pytorch", "image": "none", "command": ["sh", "-c", script]}
        return {"replicas": replicas, "restartPolicy": "Never", "template": {"spec": {"containers": [container]}}}

    return {
        "apiVersion": f"{GROUP}/{VERSION}",
        "kind": "PyTorchJob",
        "metadata": {"name": name, "labels": labels or {}},
        "spec": {"pytorchReplicaSpecs": {"Master": role(1), "Worker": role(workers)}},
    }


def state(job):
    holding = [c["type"] for c in job.get("status", {}).get("conditions", []) if c["status"] == "True"]
    return holding[-1] if holding else ""


def until(holds, patience=60):
    end = time.monotonic() + patience
    while not holds():
        assert time.monotonic() < end, "waited in vain"
        time.sleep(0.1)


def training():
    """kubeflow-training's TrainingClient."""
    from kubeflow.training import TrainingClient
    from kubeflow.training.models import KubeflowOrgV1PyTorchJob

    api = TrainingClient(config_file=KUBECONFIG)
    whole = manifest("sdk", script="echo hello from $RANK; sleep 1")
    # This client's models require the field.
    whole["spec"]["runPolicy"] = {}
    # The client can only deserialize objects from responses.
    answer = type("Answer", (), {"data": json.dumps(whole)})
    job = TrainingClient(config_file=KUBECONFIG).api_client.deserialize(answer, KubeflowOrgV1PyTorchJob)
    api.create_job(job=job)
    until(lambda: api.is_job_created("sdk"))
    ended = api.wait_for_job_conditions("sdk", polling_interval=1, wait_timeout=120)
    assert ended.status.conditions[-1].type == "Succeeded", ended
    assert api.is_job_succeeded("sdk")
    logs, _ = api.get_job_logs("sdk")
    assert logs == {"sdk-master-0": "hello from 0\n"}, logs
    # The job ends with its master, so the worker's output may arrive later.
    said = {"sdk-worker-0": "hello from 1\n"}
    until(lambda: api.get_job_logs("sdk", is_master=False, replica_type="worker")[0] == said)
    assert sorted(api.get_job_pod_names("sdk")) == ["sdk-master-0", "sdk-worker-0"]
    assert [job.metadata.name for job in api.list_jobs()] == ["sdk"]
    api.delete_job("sdk")
    # The job exists until its last pod has ended.
    until(lambda: api.list_jobs() == [])


def trainer():
    """kubeflow's TrainerClient: a function becomes a TrainJob on a runtime that comes with Muster."""
    from kubeflow.common.types import KubernetesBackendConfig
    from kubeflow.trainer import CustomTrainer, TrainerClient

    api = TrainerClient(KubernetesBackendConfig(config_file=KUBECONFIG, namespace=NAMESPACE))
    runtime = api.get_runtime("torch-distributed")

    def train():
        import os

        import torch
        import torch.distributed

        torch.distributed.init_process_group("gloo")
        total = torch.ones(1)
        torch.distributed.all_reduce(total)
        print("rank", os.environ["RANK"], "sum", int(total))
        torch.distributed.destroy_process_group()

    name = api.train(runtime=runtime, trainer=CustomTrainer(func=train, num_nodes=2))
    job = api.wait_for_job_status(name, timeout=600)
    assert job.status == "Complete", job
    assert [(step.name, step.status) for step in job.steps] == [("node-0", "Succeeded"), ("node-1", "Succeeded")], job
    log = list(api.get_job_logs(name, step="node-0"))
    assert "rank 0 sum 2" in log, log
    assert [job.name for job in api.list_jobs()] == [name]
    api.delete_job(name)
    until(lambda: api.list_jobs() == [])


def plain():
    """The generated client: watches, pages, selectors, patches, errors."""
    config.load_kube_config(KUBECONFIG)
    jobs, core = client.CustomObjectsApi(), client.CoreV1Api()
    where = (GROUP, VERSION, NAMESPACE, PLURAL)
    seen = []
    begin = jobs.list_namespaced_custom_object(*where)["metadata"]["resourceVersion"]

    def follow():
        stream = watch.Watch()
        for event in stream.stream(
            jobs.list_namespaced_custom_object, *where, resource_version=begin, timeout_seconds=60
        ):
            seen.append((event["type"], event["object"]["metadata"]["name"], state(event["object"])))
            if event["type"] == "DELETED":
                return

    follower = threading.Thread(target=follow)
    follower.start()
    jobs.create_namespaced_custom_object(*where, manifest("plain", "sleep 1; echo done", labels={"team": "a"}))
    pods = watch.Watch()
    for event in pods.stream(core.list_namespaced_pod, NAMESPACE, timeout_seconds=60, label_selector="training.kubeflow.org/replica-type=master"):
        if event["object"].status.phase == "Succeeded":
            assert event["object"].status.container_statuses[0].state.terminated.exit_code == 0
            break
    log = core.read_namespaced_pod_log("plain-master-0", NAMESPACE, follow=True, timestamps=True)
    assert log.endswith("Z done\n"), log
    jobs.delete_namespaced_custom_object(*where, "plain", propagation_policy="Foreground")
    follower.join()
    states = [state for _, _, state in seen]
    assert seen[0][0] == "ADDED" and seen[-1][0] == "DELETED" and "Running" in states, seen

    for number in range(5):
        suspended = manifest(f"page-{number}", labels={"even": str(number % 2 == 0).lower()})
        suspended["spec"]["runPolicy"] = {"suspend": True}
        jobs.create_namespaced_custom_object(*where, suspended)
    names, token = [], ""
    while True:
        page = jobs.list_namespaced_custom_object(*where, limit=2, _continue=token)
        names += [item["metadata"]["name"] for item in page["items"]]
        assert len(page["items"]) <= 2
        assert page["metadata"].get("remainingItemCount", 0) == 5 - len(names), page["metadata"]
        token = page["metadata"].get("continue", "")
        if not token:
            break
    assert names == [f"page-{number}" for number in range(5)], names
    even = jobs.list_namespaced_custom_object(*where, label_selector="even in (true),!absent")["items"]
    assert len(even) == 3, even
    one = jobs.list_namespaced_custom_object(*where, field_selector="metadata.name=page-3")["items"]
    assert len(one) == 1, one

    stale = jobs.get_namespaced_custom_object(*where, "page-0")
    jobs.patch_namespaced_custom_object(*where, "page-0", {"metadata": {"labels": {"new": "1"}}})
    stale["metadata"]["labels"]["other"] = "2"
    expect(409, "Conflict", lambda: jobs.replace_namespaced_custom_object(*where, "page-0", stale))
    expect(409, "AlreadyExists", lambda: jobs.create_namespaced_custom_object(*where, manifest("page-0")))
    expect(404, "NotFound", lambda: jobs.get_namespaced_custom_object(*where, "nope"))
    wrong = manifest("wrong")
    wrong["spec"]["pytorchReplicaSpecs"]["Worker"]["replicas"] = -1
    expect(422, "Invalid", lambda: jobs.create_namespaced_custom_object(*where, wrong))
    waits = core.list_namespaced_pod(NAMESPACE).items
    assert waits == [], waits
    jobs.delete_collection_namespaced_custom_object(*where)
    for _ in range(100):
        if not jobs.list_namespaced_custom_object(*where)["items"]:
            break
        threading.Event().wait(0.1)
    else:
        raise AssertionError("the jobs are still there")
    assert client.VersionApi().get_code().minor

    # Leader election in client libraries: a lease update from a stale version must fail.
    leases = client.CoordinationV1Api()
    lease = client.V1Lease(
        metadata=client.V1ObjectMeta(name="leader"),
        spec=client.V1LeaseSpec(holder_identity="a", lease_duration_seconds=15),
    )
    held = leases.create_namespaced_lease(NAMESPACE, lease)
    held.spec.renew_time = datetime.datetime.now(datetime.timezone.utc)
    leases.replace_namespaced_lease("leader", NAMESPACE, held)
    held.spec.holder_identity = "b"
    expect(409, "Conflict", lambda: leases.replace_namespaced_lease("leader", NAMESPACE, held))
    assert leases.read_namespaced_lease("leader", NAMESPACE).spec.holder_identity == "a"


def expect(code, reason, call):
    try:
        call()
    except client.ApiException as error:
        assert error.status == code, error
        assert json.loads(error.body)["reason"] == reason, error.body
    else:
        raise AssertionError(f"{code} was expected")


def watching(count):
    """Opens watches on ConfigMaps, each on its own connection."""
    config.load_kube_config(KUBECONFIG)
    settings = client.Configuration.get_default_copy()
    host, port = settings.host.removeprefix("https://").split(":")
    trusted = ssl.create_default_context(cafile=settings.ssl_ca_cert)
    trusted.check_hostname = False
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    request = (
        f"GET /api/v1/namespaces/{NAMESPACE}/configmaps?watch=1 HTTP/1.1\r\nHost: {host}\r\n"
        f"Authorization: {settings.api_key['authorization']}\r\n\r\n"
    ).encode()
    watches = []
    for _ in range(count):
        connection = trusted.wrap_socket(socket.create_connection((host, int(port)), timeout=60))
        connection.sendall(request)
        watches.append(connection)
    for connection in watches:
        assert connection.recv(4096).startswith(b"HTTP/1.1 200"), "every watch has begun"
    return watches


def read_until(connection, word):
    told = b""
    while word not in told:
        piece = connection.recv(65536)
        assert piece, f"the watch ended before {word}"
        told = told[-len(word) :] + piece
    connection.close()


def slow():
    """Leaves all watches but one unread during more changes than the coordinator retains."""
    *silent, heard = watching(51)
    reader = threading.Thread(target=read_until, args=(heard, b"the last"))
    reader.start()
    core = client.CoreV1Api()
    large = {"metadata": {"name": "large"}, "data": {"text": "x" * 1_000_000}}
    core.create_namespaced_config_map(NAMESPACE, large)
    for number in range(280):
        large["data"]["number"] = str(number) if number < 279 else "the last"
        core.replace_namespaced_config_map("large", NAMESPACE, large)
    reader.join(60)
    assert not reader.is_alive(), "whoever reads hears of everything"
    for connection in silent:
        read_until(connection, b'"code":410')


{"slow": slow, "training": training, "trainer": trainer, "plain": plain}[sys.argv[2]]()
