"""Fine-tunes a chat model on two ranks, and serves it if it is better than what there is.

    muster pipeline run pipeline.py -p data=$PWD/chat.jsonl

The last step needs the Secret `publisher`; docs/guides/fine-tuning.md shows how to create it.
"""

from kfp import dsl, kubernetes
from kfp.dsl import Artifact, Dataset, Input, Metrics, Model, Output

IMAGE = "muster.dev/trainers/trl"


@dsl.component(base_image=IMAGE)
def prepare(file: Input[Dataset], base_model: str, splits: Output[Dataset]) -> None:
    """Holds out a fifth of the rows, and checks the input before any GPU is used."""
    import hashlib
    import json
    from pathlib import Path

    from muster import trl

    lines: dict[str, list[str]] = {"train": [], "test": []}
    for row in trl.read_rows(Path(file.path)):
        line = json.dumps(row, sort_keys=True) + "\n"
        # A row stays in its split when the file grows, and its duplicates are in the same one.
        is_held_out = hashlib.sha256(line.encode()).digest()[0] < 256 / 5
        lines["test" if is_held_out else "train"].append(line)

    Path(splits.path).mkdir(parents=True)
    for name, content in lines.items():
        if not content:
            raise SystemExit(f"no row is left for the split {name}; add more rows")
        Path(splits.path, f"{name}.jsonl").write_text("".join(content))
    splits.metadata["test_set"] = hashlib.sha256("".join(lines["test"]).encode()).hexdigest()[:12]
    trl.main(["--check_only", "--model_name_or_path", base_model, "--dataset_name", splits.path])


@dsl.component(base_image=IMAGE)
def train(
    splits: Input[Dataset],
    base_model: str,
    steps: int,
    learning_rate: float,
    checkpoints: Output[Artifact],
    adapter: Output[Model],
) -> None:
    from muster import trl

    settings = {
        "model_name_or_path": base_model,
        "dataset_name": splits.path,
        "checkpoint_dir": checkpoints.path,
        "output_dir": adapter.path,
        "max_steps": steps,
        "learning_rate": learning_rate,
        "per_device_train_batch_size": 2,
    }
    trl.main([f"--{name}={value}" for name, value in settings.items()])


@dsl.component(base_image=IMAGE)
def evaluate(
    splits: Input[Dataset], base_model: str, adapter: Input[Model], metrics: Output[Metrics]
) -> None:
    """Measures the loss on the held-out rows, with and without the adapter."""
    import tempfile
    from pathlib import Path

    import peft
    import torch
    import transformers
    from datasets import Dataset
    from trl import SFTConfig, SFTTrainer

    from muster.trl import read_rows

    rows = Dataset.from_list(list(read_rows(Path(splits.path, "test.jsonl"))))
    base = transformers.AutoModelForCausalLM.from_pretrained(base_model, dtype="float32")
    model = peft.PeftModel.from_pretrained(base, adapter.path)
    config = SFTConfig(
        tempfile.mkdtemp(), use_cpu=not torch.cuda.is_available(), bf16=False, disable_tqdm=True
    )
    trainer = SFTTrainer(model, config, train_dataset=rows, eval_dataset=rows)

    metrics.log_metric("loss", trainer.evaluate()["eval_loss"])
    with model.disable_adapter():
        metrics.log_metric("base_loss", trainer.evaluate()["eval_loss"])
    metrics.metadata["test_set"] = splits.metadata["test_set"]


@dsl.component(base_image="python")
def publish(metrics: Input[Metrics], name: str, run: str) -> str:
    """Adds and serves a version, if it beats the base model and the version in production."""
    import json
    import os
    import subprocess
    import tempfile

    def muster(*arguments: str) -> dict:
        # Muster accepts only a token file that nobody else can read.
        with tempfile.NamedTemporaryFile("w") as token:
            print(os.environ["TOKEN"], file=token, flush=True)
            command = [os.environ["MUSTER_BINARY"], "--token-file", token.name, *arguments]
            return json.loads(subprocess.check_output([*command, "-o", "json"]))

    loss = metrics.metadata["loss"]
    source = f"run://{run}/train/adapter"
    description = f"test set {metrics.metadata['test_set']}"
    versions = [item for item in muster("model", "list")["items"] if item["model"] == name]
    production = next((item for item in versions if "production" in item["aliases"]), {})

    rivals = {"the base model": metrics.metadata["base_loss"]}
    # Losses on other rows cannot be compared.
    if production.get("description") == description:
        recorded = production["origin"]["metrics"]["evaluate/loss"]
        rivals["the version in production"] = recorded["value"]

    # An earlier attempt of this step may have added the version.
    if not production or production["origin"]["source"] != source:
        for rival, rival_loss in rivals.items():
            if not loss < rival_loss:
                return f"not published: the loss is {loss:.4f}, and {rival} has {rival_loss:.4f}"
        muster("model", "add", name, source, "--alias", "production", "--description", description)
    return muster("serve", f"{name}@production", "--name", name)["url"]


@dsl.pipeline
def fine_tune(
    data: str,
    base_model: str = "HuggingFaceTB/SmolLM2-135M-Instruct",
    name: str = "chat",
    steps: int = 20,
    learning_rate: float = 1e-3,
) -> str:
    """`data` is a JSONL file, at a path that the nodes have or in a bucket."""
    file = dsl.importer(artifact_uri=data, artifact_class=Dataset).output
    # The cache does not notice that the file has changed.
    preparation = prepare(file=file, base_model=base_model).set_caching_options(False)
    splits = preparation.outputs["splits"]

    training = train(splits=splits, base_model=base_model, steps=steps, learning_rate=learning_rate)
    kubernetes.add_pod_annotation(training, "muster.dev/world-size", "2")
    # Without GPUs, ranks that share a machine would compete for all of its cores.
    training.set_env_variable("OMP_NUM_THREADS", "1")
    evaluation = evaluate(splits=splits, base_model=base_model, adapter=training.outputs["adapter"])
    for task in (preparation, training, evaluation):
        task.set_env_variable("HF_HUB_DISABLE_TELEMETRY", "1")

    run = dsl.PIPELINE_JOB_RESOURCE_NAME_PLACEHOLDER
    publication = publish(metrics=evaluation.outputs["metrics"], name=name, run=run)
    variables = {"server": "MUSTER_SERVER", "token": "TOKEN"}
    kubernetes.use_secret_as_env(publication, "publisher", variables)
    return publication.output
