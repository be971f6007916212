"""Pipelines that `muster pipeline run` compiles itself."""

from kfp import dsl


@dsl.container_component
def shell(script: str):
    return dsl.ContainerSpec(image="alpine", command=["sh", "-ec", script])


@dsl.component(base_image="python:3", packages_to_install=["protobuf==3.20.3"])
def train(rate: float, marker: str, scores: dsl.Output[dsl.Metrics]) -> str:
    import os
    import sys

    import google.protobuf

    if not os.path.exists(marker):
        open(marker, "w").close()
        print("the first attempt fails")
        sys.exit(1)
    scores.log_metric("loss", rate * 2)
    return google.protobuf.__version__


@dsl.pipeline
def training(marker: str, rate: float = 0.25) -> str:
    return train(rate=rate, marker=marker).set_retry(1).outputs["Output"]


@dsl.pipeline(pipeline_config=dsl.PipelineConfig(active_deadline_seconds=8))
def overdue():
    with dsl.ExitHandler(shell(script="echo cleaned")):
        shell(script="[[ a == a ]]; echo hanging; sleep 1000")


@dsl.component(base_image="tensorflow/tensorflow:2.13.0")
def old_tensorflow() -> str:
    import tensorflow as tf

    return f"{tf.__version__} {float(tf.reduce_sum([1.0, 2.0]))}"
