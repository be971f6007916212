"""Prints a PipelineRun that has every field of the SDK's own definitions, and one more."""

import json

from kfp.kubernetes.kubernetes_executor_config_pb2 import KubernetesExecutorConfig
from kfp.pipeline_spec.pipeline_spec_pb2 import PipelineDeploymentConfig, PipelineSpec, PlatformSpec


def every_field(message):
    fields = {}
    for field in message.fields:
        inner, wrap = field.message_type, lambda value: value
        if inner and inner.GetOptions().map_entry:
            inner, wrap = inner.fields_by_name["value"].message_type, lambda value: {"kubernetes": value}
        elif field.is_repeated:
            wrap = lambda value: [value]  # noqa: E731
        is_own_message = inner and not inner.full_name.startswith("google.")
        fields[field.json_name] = wrap(every_field(inner)) if is_own_message else None
    return fields


pipeline, platform = every_field(PipelineSpec.DESCRIPTOR), every_field(PlatformSpec.DESCRIPTOR)
# The definitions declare these two as arbitrary objects.
pipeline["deploymentSpec"] = every_field(PipelineDeploymentConfig.DESCRIPTOR)
step = {**every_field(KubernetesExecutorConfig.DESCRIPTOR), "invented": 1}
platform["platforms"]["kubernetes"]["deploymentSpec"]["executors"] = {"step": step}
run = {"apiVersion": "muster.dev/v1", "kind": "PipelineRun", "metadata": {"name": "fields"}}
print(json.dumps({**run, "spec": {"pipelineSpec": pipeline, "platformSpec": platform}}))
