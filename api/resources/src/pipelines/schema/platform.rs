//! The fields of `PlatformSpec`, with the settings of steps that `kfp-kubernetes` defines. Those
//! settings become fields of a pod, which are checked again when the step's job is created.

use super::spec::{ENV, PARAMETER_SOURCE, TASK_OUTPUT_PARAMETER};
use crate::schema::Type::{Any, List, Map, Object as Obj};
use crate::schema::{Object, descriptive, ignored, ignored_with_advice, used};

const TTL_ADVICE: &str = "runs stay until they are deleted; see `muster retention`";

pub(super) static PLATFORM_SPEC: Object =
    Object { name: "PlatformSpec", fields: &[used("platforms", Obj(&PLATFORMS))] };

static PLATFORMS: Object =
    Object { name: "Platforms", fields: &[used("kubernetes", Obj(&PLATFORM))] };

static PLATFORM: Object = Object {
    name: "SinglePlatformSpec",
    fields: &[
        used("deploymentSpec", Obj(&DEPLOYMENT)),
        descriptive("platform", Any),
        ignored("config", Any),
        used("pipelineConfig", Obj(&PIPELINE_CONFIG)),
    ],
};

static PIPELINE_CONFIG: Object = Object {
    name: "PipelineConfig",
    fields: &[
        ignored_with_advice("resourceTtlOnCompletion", Any, TTL_ADVICE),
        ignored_with_advice("resourceTtlOnSuccess", Any, TTL_ADVICE),
        ignored_with_advice("resourceTtlOnFailure", Any, TTL_ADVICE),
        used("workspace", Obj(&WORKSPACE)),
        used("activeDeadlineSeconds", Any),
    ],
};

static WORKSPACE: Object = Object {
    name: "WorkspaceConfig",
    fields: &[
        ignored_with_advice("size", Any, "the workspace is a folder without a limit"),
        descriptive("kubernetes", Obj(&WORKSPACE_CLAIM)),
    ],
};

static WORKSPACE_CLAIM: Object = Object {
    name: "KubernetesWorkspaceConfig",
    fields: &[ignored_with_advice("pvcSpecPatch", Any, "the workspace is a folder")],
};

static DEPLOYMENT: Object =
    Object { name: "PlatformDeploymentConfig", fields: &[used("executors", Map(&Obj(&EXECUTOR)))] };

static EXECUTOR: Object = Object {
    name: "KubernetesExecutorConfig",
    fields: &[
        used("secretAsVolume", List(&Obj(&SECRET_VOLUME))),
        used("secretAsEnv", List(&Obj(&SECRET_ENV))),
        used("pvcMount", List(&Obj(&CLAIM_MOUNT))),
        used("nodeSelector", Obj(&NODE_SELECTOR)),
        used("podMetadata", Obj(&POD_METADATA)),
        used("imagePullSecret", List(&Obj(&PULL_SECRET))),
        used("imagePullPolicy", Any),
        used("configMapAsVolume", List(&Obj(&CONFIG_MAP_VOLUME))),
        used("configMapAsEnv", List(&Obj(&CONFIG_MAP_ENV))),
        used("activeDeadlineSeconds", Any),
        used("fieldPathAsEnv", List(&Obj(&FIELD_ENV))),
        used("tolerations", List(&Obj(&TOLERATION))),
        used("genericEphemeralVolume", List(&Obj(&EPHEMERAL_VOLUME))),
        used("nodeAffinity", List(&Obj(&NODE_AFFINITY))),
        ignored_with_advice("podAffinity", Any, "use a node selector or node affinity"),
        used("enabledSharedMemory", Obj(&SHARED_MEMORY)),
        used("emptyDirMounts", List(&Obj(&EMPTY_DIR))),
        used("securityContext", Obj(&SECURITY_CONTEXT)),
        used("initContainers", List(&Obj(&INIT_CONTAINER))),
        ignored_with_advice(
            "podResourceClaims",
            Any,
            "ask for devices with set_accelerator_type and set_accelerator_limit",
        ),
    ],
};

static SECRET_VOLUME: Object = Object {
    name: "SecretAsVolume",
    fields: &[
        used("secretName", Any),
        used("mountPath", Any),
        used("optional", Any),
        used("secretNameParameter", Obj(&PARAMETER_SOURCE)),
    ],
};

static SECRET_ENV: Object = Object {
    name: "SecretAsEnv",
    fields: &[
        used("secretName", Any),
        used("keyToEnv", List(&Obj(&SECRET_KEY))),
        used("optional", Any),
        used("secretNameParameter", Obj(&PARAMETER_SOURCE)),
    ],
};

static SECRET_KEY: Object =
    Object { name: "SecretKeyToEnvMap", fields: &[used("secretKey", Any), used("envVar", Any)] };

static CONFIG_MAP_VOLUME: Object = Object {
    name: "ConfigMapAsVolume",
    fields: &[
        used("configMapName", Any),
        used("mountPath", Any),
        used("optional", Any),
        used("configMapNameParameter", Obj(&PARAMETER_SOURCE)),
    ],
};

static CONFIG_MAP_ENV: Object = Object {
    name: "ConfigMapAsEnv",
    fields: &[
        used("configMapName", Any),
        used("keyToEnv", List(&Obj(&CONFIG_MAP_KEY))),
        used("optional", Any),
        used("configMapNameParameter", Obj(&PARAMETER_SOURCE)),
    ],
};

static CONFIG_MAP_KEY: Object = Object {
    name: "ConfigMapKeyToEnvMap",
    fields: &[used("configMapKey", Any), used("envVar", Any)],
};

static CLAIM_MOUNT: Object = Object {
    name: "PvcMount",
    fields: &[
        used("taskOutputParameter", Obj(&TASK_OUTPUT_PARAMETER)),
        used("constant", Any),
        used("componentInputParameter", Any),
        used("mountPath", Any),
        used("pvcNameParameter", Obj(&PARAMETER_SOURCE)),
        used("subPath", Any),
    ],
};

static NODE_SELECTOR: Object = Object {
    name: "NodeSelector",
    fields: &[used("labels", Any), used("nodeSelectorJson", Obj(&PARAMETER_SOURCE))],
};

static POD_METADATA: Object =
    Object { name: "PodMetadata", fields: &[used("labels", Any), used("annotations", Any)] };

static PULL_SECRET: Object = Object {
    name: "ImagePullSecret",
    fields: &[used("secretName", Any), used("secretNameParameter", Obj(&PARAMETER_SOURCE))],
};

static FIELD_ENV: Object =
    Object { name: "FieldPathAsEnv", fields: &[used("name", Any), used("fieldPath", Any)] };

static TOLERATION: Object = Object {
    name: "StepToleration",
    fields: &[
        used("key", Any),
        used("operator", Any),
        used("value", Any),
        used("effect", Any),
        used("tolerationSeconds", Any),
        used("tolerationJson", Obj(&PARAMETER_SOURCE)),
    ],
};

static EPHEMERAL_VOLUME: Object = Object {
    name: "GenericEphemeralVolume",
    fields: &[
        used("volumeName", Any),
        used("mountPath", Any),
        descriptive("accessModes", Any),
        ignored_with_advice(
            "size",
            Any,
            "the volume is a folder on the step's node, without a limit",
        ),
        descriptive("defaultStorageClass", Any),
        ignored_with_advice("storageClassName", Any, "the volume is a folder on the step's node"),
        ignored_with_advice("metadata", Any, "no claim is created"),
    ],
};

static NODE_AFFINITY: Object = Object {
    name: "NodeAffinityTerm",
    fields: &[
        used("matchExpressions", List(&Obj(&REQUIREMENT))),
        used("matchFields", List(&Obj(&REQUIREMENT))),
        used("weight", Any),
        used("nodeAffinityJson", Obj(&PARAMETER_SOURCE)),
    ],
};

static REQUIREMENT: Object = Object {
    name: "SelectorRequirement",
    fields: &[used("key", Any), used("operator", Any), used("values", Any)],
};

static SHARED_MEMORY: Object =
    Object { name: "EnabledSharedMemory", fields: &[used("volumeName", Any), used("size", Any)] };

static EMPTY_DIR: Object = Object {
    name: "EmptyDirMount",
    fields: &[
        used("volumeName", Any),
        used("mountPath", Any),
        used("medium", Any),
        used("sizeLimit", Any),
    ],
};

static SECURITY_CONTEXT: Object = Object {
    name: "StepSecurityContext",
    fields: &[used("runAsUser", Any), used("runAsGroup", Any), used("runAsNonRoot", Any)],
};

static INIT_CONTAINER: Object = Object {
    name: "InitContainer",
    fields: &[
        used("name", Any),
        used("image", Any),
        used("command", Any),
        used("args", Any),
        used("env", List(&Obj(&ENV))),
        used("volumeMounts", List(&Obj(&INIT_MOUNT))),
        used("restartPolicy", Any),
        used("resources", Obj(&INIT_RESOURCES)),
    ],
};

static INIT_MOUNT: Object =
    Object { name: "InitVolumeMount", fields: &[used("volumeName", Any), used("mountPath", Any)] };

static INIT_RESOURCES: Object = Object {
    name: "InitResourceRequirements",
    fields: &[used("requests", Any), used("limits", Any)],
};
