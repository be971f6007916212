"""A pipeline from data to a served model that reads handwritten digits. tour.ipynb runs it."""

from kfp import dsl, kubernetes
from kfp.dsl import Artifact, ClassificationMetrics, Dataset, Input, Metrics, Model, Output

# The clients of Katib and KServe do not work with Python 3.14.
CLIENT_IMAGE = "python:3.11"
# Katib's tune() does not work with later versions of the Kubernetes client.
KATIB_PACKAGES = ["kubeflow-katib", "kubernetes<36", "scikit-learn"]


@dsl.component(base_image=CLIENT_IMAGE, packages_to_install=KATIB_PACKAGES)
def prepare(data: Output[Dataset]) -> None:
    """Splits 1,797 images of 8 by 8 pixels into sets for training, tuning and testing."""
    import numpy as np
    from sklearn.datasets import load_digits

    images, labels = load_digits(return_X_y=True)
    order = np.random.default_rng(0).permutation(len(labels))
    arrays = {}
    for name, rows in zip(["train", "tune", "test"], np.split(order, [1200, 1500])):
        arrays[f"{name}_images"] = (images[rows] / 16).astype("float32")
        arrays[f"{name}_labels"] = labels[rows]
    with open(data.path, "wb") as file:
        np.savez_compressed(file, **arrays)


@dsl.component(base_image=CLIENT_IMAGE, packages_to_install=KATIB_PACKAGES)
def tune(data: Input[Dataset], width: int, run_id: str) -> float:
    """Finds a learning rate with an experiment of short trainings."""
    import base64
    import contextlib
    import io
    from pathlib import Path

    from kubeflow import katib

    def objective(parameters: dict) -> None:
        import base64
        import io
        import os

        import numpy as np
        import torch
        from torch import nn

        arrays = np.load(io.BytesIO(base64.b64decode(os.environ["DIGITS"])))
        data = {name: torch.tensor(array) for name, array in arrays.items()}
        width = parameters["width"]
        network = nn.Sequential(nn.Linear(64, width), nn.LeakyReLU(), nn.Linear(width, 10))
        optimizer = torch.optim.Adam(network.parameters(), lr=float(parameters["rate"]))
        for _ in range(10):
            for rows in torch.randperm(len(data["train_labels"])).split(64):
                optimizer.zero_grad()
                scores = network(data["train_images"][rows])
                nn.functional.cross_entropy(scores, data["train_labels"][rows]).backward()
                optimizer.step()
            is_right = network(data["tune_images"]).argmax(1) == data["tune_labels"]
            print(f"accuracy={is_right.float().mean():.4f}")

    name = f"digits-{run_id[:8]}"
    client = katib.KatibClient()
    client.tune(
        name=name,
        objective=objective,
        base_image="pytorch/pytorch:latest",
        parameters={"width": width, "rate": katib.search.double(min=0.0005, max=0.05)},
        # A trial is not a step, so its node may lack the artifact. A variable holds up to 128 KiB.
        env_per_trial={"DIGITS": base64.b64encode(Path(data.path).read_bytes()).decode()},
        algorithm_name="tpe",
        objective_metric_name="accuracy",
        max_trial_count=8,
        parallel_trial_count=2,
        max_failed_trial_count=1,
    )
    # The client prints the whole experiment whenever it polls.
    with contextlib.redirect_stdout(io.StringIO()):
        client.wait_for_experiment_condition(name, timeout=3600, polling_interval=1)
    [best] = client.get_optimal_hyperparameters(name).parameter_assignments
    print(f"experiment {name} found the learning rate {best.value}")
    return float(best.value)


@dsl.component(base_image="pytorch/pytorch:latest", packages_to_install=["mlflow-skinny"])
def train(
    data: Input[Dataset],
    width: int,
    rate: float,
    steps: int,
    checkpoints: Output[Artifact],
    model: Output[Model],
    metrics: Output[Metrics],
    confusion: Output[ClassificationMetrics],
) -> None:
    """Trains on all ranks, and continues from the latest checkpoint if one of them dies."""
    import os

    import mlflow
    import numpy as np
    import torch
    import torch.distributed as dist
    from torch import nn

    import muster

    dist.init_process_group("gloo")
    rank, ranks = dist.get_rank(), dist.get_world_size()
    sets = {name: torch.tensor(array) for name, array in np.load(data.path).items()}
    # With plain ReLU, a high learning rate can disable most units of a narrow network for good.
    network = nn.Sequential(nn.Linear(64, width), nn.LeakyReLU(), nn.Linear(width, 10))
    parallel = nn.parallel.DistributedDataParallel(network)
    optimizer = torch.optim.Adam(network.parameters(), lr=rate)
    losses = []

    resume = muster.init(checkpoints.path, every=2)
    if resume:
        state = torch.load(resume.path("state.pt"))
        network.load_state_dict(state["network"])
        optimizer.load_state_dict(state["optimizer"])
        losses = state["losses"]
    first = resume.step + 1 if resume else 1
    print(f"rank {rank} of {ranks} (pid {os.getpid()}) starts at step {first}")

    for step in range(first, steps + 1):
        # The batch and the learning rate follow from the step, so a restart changes neither.
        torch.manual_seed(step * ranks + rank)
        rows = torch.randint(len(sets["train_labels"]), (64 // ranks,))
        images = sets["train_images"][rows] + 0.1 * torch.randn(len(rows), 64)
        optimizer.param_groups[0]["lr"] = rate * (1 - step / steps)
        optimizer.zero_grad()
        loss = nn.functional.cross_entropy(parallel(images), sets["train_labels"][rows])
        loss.backward()
        optimizer.step()
        losses.append(loss.item())
        muster.step(step, loss=np.mean(losses[-50:]))
        if muster.should_save() or step == steps:
            with muster.checkpoint(step) as checkpoint:
                if rank == 0:
                    state = {"network": network.state_dict(), "optimizer": optimizer.state_dict()}
                    torch.save({**state, "losses": losses}, checkpoint.path("state.pt"))
    del parallel
    dist.destroy_process_group()
    if rank != 0:
        return

    class Reader(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.network = network

        def forward(self, images: torch.Tensor) -> dict[str, torch.Tensor]:
            confidence, digit = self.network(images).softmax(1).max(1)
            return {"digit": digit, "confidence": confidence}

    images, labels = sets["test_images"], sets["test_labels"]
    exported = torch.export.export(Reader(), (images,), dynamic_shapes=[{0: torch.export.Dim.AUTO}])
    os.makedirs(model.path, exist_ok=True)
    torch.export.save(exported, f"{model.path}/model.pt2")

    matrix = torch.bincount(10 * labels + network(images).argmax(1), minlength=100).view(10, 10)
    accuracy = round(matrix.trace().item() / len(labels), 4)
    print(f"test accuracy {accuracy}")
    metrics.log_metric("accuracy", accuracy)
    confusion.log_confusion_matrix(list("0123456789"), matrix.tolist())
    with mlflow.start_run(run_name=f"width-{width}"):
        mlflow.log_params({"width": width, "rate": rate, "ranks": ranks})
        for step in range(100, steps + 1, 100):
            mlflow.log_metric("loss", np.mean(losses[step - 100 : step]), step=step)
        mlflow.log_metric("accuracy", accuracy)
        mlflow.log_artifacts(model.path, "model")


@dsl.component(base_image=CLIENT_IMAGE, packages_to_install=["kserve", "kubernetes<36"])
def deploy(model: Input[Model], percent: int) -> str:
    """Creates or updates the service, and returns its URL once the new model answers."""
    import kserve

    model_spec = kserve.V1beta1ModelSpec(
        model_format=kserve.V1beta1ModelFormat(name="pytorch"),
        storage_uri=model.uri,
        resources={"requests": {"cpu": "100m", "memory": "512Mi"}},
    )
    predictor = kserve.V1beta1PredictorSpec(model=model_spec, canary_traffic_percent=percent)
    service = kserve.V1beta1InferenceService(
        api_version=kserve.constants.KSERVE_V1BETA1,
        kind="InferenceService",
        metadata={"name": "digits"},
        spec=kserve.V1beta1InferenceServiceSpec(predictor=predictor),
    )
    client = kserve.KServeClient()
    if any(item["metadata"]["name"] == "digits" for item in client.get()["items"]):
        stored = client.patch("digits", service, namespace="default")
    else:
        stored = client.create(service, namespace="default")
    generation = stored["metadata"]["generation"]
    client.wait_isvc_ready("digits", expected_generation=generation, polling_interval=1)
    return client.get("digits")["status"]["url"]


def allow_api_calls(task: dsl.PipelineTask) -> None:
    """Lets the clients in a step call the cluster without a token, as those in a notebook do."""
    kubernetes.add_pod_annotation(task, "muster.dev/api-access", "true")


@dsl.pipeline
def digits(width: int = 8, steps: int = 3000, percent: int = 100) -> str:
    """Trains a network with `width` hidden units, and gives it `percent` of the requests."""
    data = prepare().outputs["data"]

    tuning = tune(data=data, width=width, run_id=dsl.PIPELINE_JOB_ID_PLACEHOLDER)
    allow_api_calls(tuning)

    training = train(data=data, width=width, rate=tuning.output, steps=steps)
    kubernetes.add_pod_annotation(training, "muster.dev/world-size", "2")

    deployment = deploy(model=training.outputs["model"], percent=percent)
    deployment.set_caching_options(False)
    allow_api_calls(deployment)
    return deployment.output
