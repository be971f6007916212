//! The fields of `PipelineSpec`, as the package `kfp-pipeline-spec` defines it.

use crate::schema::Type::{Any, List, Map, Object as Obj};
use crate::schema::{Object, descriptive, ignored, ignored_with_advice, unsupported, used};

pub(super) static PIPELINE_SPEC: Object = Object {
    name: "PipelineSpec",
    fields: &[
        used("pipelineInfo", Obj(&PIPELINE_INFO)),
        used("deploymentSpec", Obj(&DEPLOYMENT)),
        descriptive("sdkVersion", Any),
        used("schemaVersion", Any),
        used("components", Map(&Obj(&COMPONENT))),
        used("root", Obj(&COMPONENT)),
        used("defaultPipelineRoot", Any),
    ],
};

static PIPELINE_INFO: Object = Object {
    name: "PipelineInfo",
    fields: &[used("name", Any), descriptive("displayName", Any), descriptive("description", Any)],
};

static COMPONENT: Object = Object {
    name: "ComponentSpec",
    fields: &[
        used("inputDefinitions", Obj(&INPUT_DEFINITIONS)),
        used("outputDefinitions", Obj(&OUTPUT_DEFINITIONS)),
        used("dag", Obj(&DAG)),
        used("executorLabel", Any),
        ignored_with_advice(
            "singlePlatformSpecs",
            Any,
            "compile the pipeline with kfp-kubernetes, which writes a platform spec",
        ),
        used("taskConfigPassthroughs", List(&Obj(&PASSTHROUGH))),
    ],
};

static PASSTHROUGH: Object = Object {
    name: "TaskConfigPassthrough",
    fields: &[used("field", Any), used("applyToTask", Any)],
};

static INPUT_DEFINITIONS: Object = Object {
    name: "ComponentInputsSpec",
    fields: &[
        used("artifacts", Map(&Obj(&INPUT_ARTIFACT))),
        used("parameters", Map(&Obj(&INPUT_PARAMETER))),
    ],
};

static INPUT_ARTIFACT: Object = Object {
    name: "InputArtifactDefinition",
    fields: &[
        descriptive("artifactType", Any),
        descriptive("isArtifactList", Any),
        used("isOptional", Any),
        descriptive("description", Any),
    ],
};

static INPUT_PARAMETER: Object = Object {
    name: "InputParameterDefinition",
    fields: &[
        used("type", Any),
        used("parameterType", Any),
        used("defaultValue", Any),
        used("isOptional", Any),
        descriptive("description", Any),
        used("literals", Any),
    ],
};

static OUTPUT_DEFINITIONS: Object = Object {
    name: "ComponentOutputsSpec",
    fields: &[
        used("artifacts", Map(&Obj(&OUTPUT_ARTIFACT))),
        used("parameters", Map(&Obj(&OUTPUT_PARAMETER))),
    ],
};

static OUTPUT_ARTIFACT: Object = Object {
    name: "OutputArtifactDefinition",
    fields: &[
        used("artifactType", Any),
        ignored_with_advice("properties", Any, "use metadata"),
        ignored_with_advice("customProperties", Any, "use metadata"),
        used("metadata", Any),
        used("isArtifactList", Any),
        descriptive("description", Any),
    ],
};

static OUTPUT_PARAMETER: Object = Object {
    name: "OutputParameterDefinition",
    fields: &[used("type", Any), used("parameterType", Any), descriptive("description", Any)],
};

static DAG: Object = Object {
    name: "DagSpec",
    fields: &[used("tasks", Map(&Obj(&TASK))), used("outputs", Obj(&DAG_OUTPUTS))],
};

static DAG_OUTPUTS: Object = Object {
    name: "DagOutputsSpec",
    fields: &[
        used("artifacts", Map(&Obj(&DAG_ARTIFACT))),
        used("parameters", Map(&Obj(&DAG_PARAMETER))),
    ],
};

static DAG_ARTIFACT: Object = Object {
    name: "DagOutputArtifactSpec",
    fields: &[used("artifactSelectors", List(&Obj(&ARTIFACT_SELECTOR)))],
};

static ARTIFACT_SELECTOR: Object = Object {
    name: "ArtifactSelectorSpec",
    fields: &[used("producerSubtask", Any), used("outputArtifactKey", Any)],
};

static DAG_PARAMETER: Object = Object {
    name: "DagOutputParameterSpec",
    fields: &[
        used("valueFromParameter", Obj(&PARAMETER_SELECTOR)),
        used("valueFromOneof", Obj(&PARAMETER_SELECTORS)),
    ],
};

static PARAMETER_SELECTORS: Object = Object {
    name: "ParameterSelectorsSpec",
    fields: &[used("parameterSelectors", List(&Obj(&PARAMETER_SELECTOR)))],
};

static PARAMETER_SELECTOR: Object = Object {
    name: "ParameterSelectorSpec",
    fields: &[used("producerSubtask", Any), used("outputParameterKey", Any)],
};

static TASK: Object = Object {
    name: "PipelineTaskSpec",
    fields: &[
        used("taskInfo", Obj(&TASK_INFO)),
        used("inputs", Obj(&TASK_INPUTS)),
        used("dependentTasks", Any),
        used("cachingOptions", Obj(&CACHING)),
        used("componentRef", Obj(&COMPONENT_REF)),
        used("triggerPolicy", Obj(&TRIGGER)),
        used("artifactIterator", Obj(&ARTIFACT_ITERATOR)),
        used("parameterIterator", Obj(&PARAMETER_ITERATOR)),
        used("retryPolicy", Obj(&RETRY)),
        used("iteratorPolicy", Obj(&ITERATOR_POLICY)),
    ],
};

static TASK_INFO: Object = Object { name: "PipelineTaskInfo", fields: &[used("name", Any)] };

static COMPONENT_REF: Object = Object { name: "ComponentRef", fields: &[used("name", Any)] };

static TASK_INPUTS: Object = Object {
    name: "TaskInputsSpec",
    fields: &[
        used("parameters", Map(&Obj(&PARAMETER_SOURCE))),
        used("artifacts", Map(&Obj(&ARTIFACT_SOURCE))),
    ],
};

pub(super) static PARAMETER_SOURCE: Object = Object {
    name: "InputParameterSpec",
    fields: &[
        used("taskOutputParameter", Obj(&TASK_OUTPUT_PARAMETER)),
        used("runtimeValue", Obj(&VALUE)),
        used("componentInputParameter", Any),
        used("taskFinalStatus", Obj(&FINAL_STATUS)),
        used("parameterExpressionSelector", Any),
    ],
};

pub(super) static TASK_OUTPUT_PARAMETER: Object = Object {
    name: "TaskOutputParameterSpec",
    fields: &[used("producerTask", Any), used("outputParameterKey", Any)],
};

static VALUE: Object = Object {
    name: "ValueOrRuntimeParameter",
    fields: &[used("constantValue", Any), used("runtimeParameter", Any), used("constant", Any)],
};

static FINAL_STATUS: Object =
    Object { name: "TaskFinalStatus", fields: &[used("producerTask", Any)] };

static ARTIFACT_SOURCE: Object = Object {
    name: "InputArtifactSpec",
    fields: &[
        used("taskOutputArtifact", Obj(&TASK_OUTPUT_ARTIFACT)),
        used("componentInputArtifact", Any),
    ],
};

static TASK_OUTPUT_ARTIFACT: Object = Object {
    name: "TaskOutputArtifactSpec",
    fields: &[used("producerTask", Any), used("outputArtifactKey", Any)],
};

static CACHING: Object =
    Object { name: "CachingOptions", fields: &[used("enableCache", Any), used("cacheKey", Any)] };

static TRIGGER: Object =
    Object { name: "TriggerPolicy", fields: &[used("condition", Any), used("strategy", Any)] };

static ARTIFACT_ITERATOR: Object = Object {
    name: "ArtifactIteratorSpec",
    fields: &[used("items", Obj(&ARTIFACT_ITEMS)), used("itemInput", Any)],
};

static ARTIFACT_ITEMS: Object =
    Object { name: "ArtifactItemsSpec", fields: &[used("inputArtifact", Any)] };

static PARAMETER_ITERATOR: Object = Object {
    name: "ParameterIteratorSpec",
    fields: &[used("items", Obj(&PARAMETER_ITEMS)), used("itemInput", Any)],
};

static PARAMETER_ITEMS: Object =
    Object { name: "ParameterItemsSpec", fields: &[used("raw", Any), used("inputParameter", Any)] };

static RETRY: Object = Object {
    name: "RetryPolicy",
    fields: &[
        used("maxRetryCount", Any),
        used("backoffDuration", Any),
        used("backoffFactor", Any),
        used("backoffMaxDuration", Any),
        used("policy", Any),
    ],
};

static ITERATOR_POLICY: Object =
    Object { name: "IteratorPolicy", fields: &[used("parallelismLimit", Any)] };

static DEPLOYMENT: Object =
    Object { name: "PipelineDeploymentConfig", fields: &[used("executors", Map(&Obj(&EXECUTOR)))] };

static EXECUTOR: Object = Object {
    name: "ExecutorSpec",
    fields: &[
        used("container", Obj(&CONTAINER)),
        used("importer", Obj(&IMPORTER)),
        unsupported("resolver", Any, "use an importer"),
        unsupported("customJob", Any, "use a container"),
    ],
};

static CONTAINER: Object = Object {
    name: "PipelineContainerSpec",
    fields: &[
        used("image", Any),
        used("command", Any),
        used("args", Any),
        ignored("lifecycle", Any),
        used("resources", Obj(&RESOURCES)),
        used("env", List(&Obj(&ENV))),
    ],
};

pub(super) static ENV: Object =
    Object { name: "PipelineEnvVar", fields: &[used("name", Any), used("value", Any)] };

static RESOURCES: Object = Object {
    name: "ResourceSpec",
    fields: &[
        used("cpuLimit", Any),
        used("memoryLimit", Any),
        used("cpuRequest", Any),
        used("memoryRequest", Any),
        used("resourceCpuLimit", Any),
        used("resourceMemoryLimit", Any),
        used("resourceCpuRequest", Any),
        used("resourceMemoryRequest", Any),
        used("accelerator", Obj(&ACCELERATOR)),
    ],
};

static ACCELERATOR: Object = Object {
    name: "AcceleratorConfig",
    fields: &[
        used("type", Any),
        used("count", Any),
        used("resourceType", Any),
        used("resourceCount", Any),
    ],
};

static IMPORTER: Object = Object {
    name: "ImporterSpec",
    fields: &[
        used("artifactUri", Obj(&VALUE)),
        used("typeSchema", Any),
        ignored_with_advice("properties", Any, "use metadata"),
        ignored_with_advice("customProperties", Any, "use metadata"),
        used("reimport", Any),
        used("metadata", Any),
        ignored_with_advice(
            "downloadToWorkspace",
            Any,
            "each step that takes the artifact gets it at artifact.path",
        ),
    ],
};
