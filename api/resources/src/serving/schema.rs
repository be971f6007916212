//! The fields of KServe's resources (`serving.kserve.io`).

use crate::schema::Type::{
    self, Any, Flag, Int32, Int64, IntOrText, List, Map, Object as Obj, Quantity, Text,
};
use crate::schema::core::{CONTAINER, LOCAL_REF, POD, VOLUME};
use crate::schema::{
    AFFINITY, Field, Object, TOLERATION, ignored_unless, ignored_with_advice, unsupported, used,
};

/// Concatenates lists of fields, because KServe embeds one type in another.
macro_rules! fields {
    ($($part:expr),+ $(,)?) => {{
        static FIELDS: [Field; 0 $(+ $part.len())+] = concatenate(&[$($part),+]);
        &FIELDS
    }};
}

const fn concatenate<const N: usize>(parts: &[&[Field]]) -> [Field; N] {
    let mut fields = [used("", Any); N];
    let mut part = 0;
    let mut filled = 0;
    while part < parts.len() {
        let mut index = 0;
        while index < parts[part].len() {
            fields[filled] = parts[part][index];
            filled += 1;
            index += 1;
        }
        part += 1;
    }
    fields
}

const TEXT_MAP: Type = Map(&Text);

pub(super) static SERVICE: Object = Object {
    name: "InferenceServiceSpec",
    fields: &[
        used("predictor", Obj(&PREDICTOR)),
        used("transformer", Obj(&TRANSFORMER)),
        used("explainer", Obj(&EXPLAINER)),
        used("canary", List(&Obj(&CANARY))),
        ignored_with_advice("tracing", Any, "set the OTEL_* variables of your own container"),
    ],
};

static CANARY: Object = Object {
    name: "CanarySpec",
    fields: &[used("predictor", Obj(&PREDICTOR)), used("trafficPercent", Int32)],
};

/// The fields that every component has besides those of a pod.
static EXTENSIONS: [Field; 18] = [
    used("minReplicas", Int32),
    used("maxReplicas", Int32),
    used("scaleMetric", Text),
    ignored_unless("scaleMetricType", Text, &["Utilization"]),
    used("scaleTarget", Int32),
    used("autoScaling", Obj(&AUTO_SCALING)),
    used("containerConcurrency", Int64),
    used("timeout", Int64),
    used("canaryTrafficPercent", Int64),
    used("deploymentStrategy", Obj(&STRATEGY)),
    used("batcher", Obj(&BATCHER)),
    used("logger", Obj(&LOGGER)),
    used("labels", TEXT_MAP),
    used("annotations", TEXT_MAP),
    used("storageUris", List(&Obj(&STORAGE_URI))),
    used("serviceAccount", Text),
    used("serviceAccountName", Text),
    ignored_with_advice("activeDeadlineSeconds", Int64, "a service runs until it is deleted"),
];

static PREDICTOR_FIELDS: [Field; 14] = [
    used("model", Obj(&MODEL)),
    used("sklearn", Obj(&FRAMEWORK)),
    used("xgboost", Obj(&FRAMEWORK)),
    used("tensorflow", Obj(&FRAMEWORK)),
    used("pytorch", Obj(&FRAMEWORK)),
    used("triton", Obj(&FRAMEWORK)),
    used("onnx", Obj(&FRAMEWORK)),
    used("huggingface", Obj(&FRAMEWORK)),
    used("pmml", Obj(&FRAMEWORK)),
    used("lightgbm", Obj(&FRAMEWORK)),
    used("paddle", Obj(&FRAMEWORK)),
    used("name", Text),
    ignored_with_advice("storageContainerName", Text, "the node fetches models itself"),
    unsupported("workerSpec", Any, ONE_NODE),
];

const ONE_NODE: &str = "a replica runs on one node; give it all GPUs that the model needs";

static EXPLAINER_FIELDS: [Field; 2] = [
    used("alibi", Obj(&ALIBI)),
    unsupported("art", Any, "run the image of the ART server under containers"),
];

/// The fields of a pod, without those that [`EXTENSIONS`] defines anew.
const fn pod_fields() -> &'static [Field] {
    POD.fields.split_at(3).1
}

/// Whether a field of a component belongs to its pod's spec.
pub(super) fn is_pod_field(name: &str) -> bool {
    POD.has(name) && name != "activeDeadlineSeconds"
}

static PREDICTOR: Object =
    Object { name: "PredictorSpec", fields: fields![&PREDICTOR_FIELDS, &EXTENSIONS, pod_fields()] };

static TRANSFORMER: Object =
    Object { name: "TransformerSpec", fields: fields![&EXTENSIONS, pod_fields()] };

static EXPLAINER: Object =
    Object { name: "ExplainerSpec", fields: fields![&EXPLAINER_FIELDS, &EXTENSIONS, pod_fields()] };

static SOURCE_FIELDS: [Field; 3] =
    [used("storageUri", Text), used("storage", Obj(&STORAGE)), used("runtimeVersion", Text)];

static FRAMEWORK_FIELDS: [Field; 2] = [
    used("protocolVersion", Text),
    unsupported("confidential", Any, "decrypt the model in a container of your own"),
];

static MODEL_FIELDS: [Field; 2] = [used("modelFormat", Obj(&FORMAT)), used("runtime", Text)];

static ALIBI_FIELDS: [Field; 2] = [used("type", Text), used("config", TEXT_MAP)];

static FRAMEWORK: Object = Object {
    name: "PredictorExtensionSpec",
    fields: fields![&SOURCE_FIELDS, &FRAMEWORK_FIELDS, CONTAINER.fields],
};

static MODEL: Object = Object {
    name: "ModelSpec",
    fields: fields![&MODEL_FIELDS, &SOURCE_FIELDS, &FRAMEWORK_FIELDS, CONTAINER.fields],
};

static ALIBI: Object = Object {
    name: "AlibiExplainerSpec",
    fields: fields![&ALIBI_FIELDS, &SOURCE_FIELDS, CONTAINER.fields],
};

static FORMAT: Object =
    Object { name: "ModelFormat", fields: &[used("name", Text), used("version", Text)] };

static STORAGE: Object = Object {
    name: "ModelStorageSpec",
    fields: &[
        used("key", Text),
        used("path", Text),
        used("parameters", TEXT_MAP),
        ignored_with_advice("schemaPath", Text, "only ModelMesh reads it"),
    ],
};

static STORAGE_URI: Object =
    Object { name: "StorageUri", fields: &[used("uri", Text), used("mountPath", Text)] };

static AUTO_SCALING: Object =
    Object { name: "AutoScalingSpec", fields: &[used("metrics", List(&Obj(&METRIC)))] };

const NO_KEDA: &str = "there is no KEDA; scale by concurrency, rps, cpu or memory with scaleMetric";

static METRIC: Object = Object {
    name: "MetricsSpec",
    fields: &[
        ignored_unless("type", Text, &["Resource"]),
        used("resource", Obj(&RESOURCE_METRIC)),
        unsupported("external", Any, NO_KEDA),
        unsupported("podmetric", Any, NO_KEDA),
    ],
};

static RESOURCE_METRIC: Object = Object {
    name: "ResourceMetricSource",
    fields: &[used("name", Text), used("target", Obj(&METRIC_TARGET))],
};

const AS_PERCENTAGE: &str = "give a percentage of the request in averageUtilization";

static METRIC_TARGET: Object = Object {
    name: "MetricTarget",
    fields: &[
        ignored_unless("type", Text, &["Utilization"]),
        used("averageUtilization", Int32),
        unsupported("averageValue", Quantity, AS_PERCENTAGE),
        unsupported("value", Quantity, AS_PERCENTAGE),
    ],
};

static STRATEGY: Object = Object {
    name: "DeploymentStrategy",
    fields: &[used("type", Text), used("rollingUpdate", Obj(&ROLLING_UPDATE))],
};

static ROLLING_UPDATE: Object = Object {
    name: "RollingUpdateDeployment",
    fields: &[
        used("maxUnavailable", IntOrText),
        ignored_with_advice("maxSurge", IntOrText, "new replicas start as soon as there is room"),
    ],
};

static BATCHER: Object = Object {
    name: "Batcher",
    fields: &[
        used("maxBatchSize", Int32),
        used("maxLatency", Int32),
        ignored_with_advice("timeout", Int32, "set the timeout of the component"),
    ],
};

const ONE_EVENT_EACH: &str = "each request and response is posted to url as one event";

static LOGGER: Object = Object {
    name: "LoggerSpec",
    fields: &[
        used("url", Text),
        used("mode", Text),
        used("metadataHeaders", List(&Text)),
        used("metadataAnnotations", List(&Text)),
        unsupported("storage", Any, "set url to a server that stores the events"),
        ignored_with_advice("batchSize", Int32, ONE_EVENT_EACH),
        ignored_with_advice("batchInterval", Text, ONE_EVENT_EACH),
        ignored_with_advice("marshallerUrl", Text, ONE_EVENT_EACH),
    ],
};

const MODEL_MESH: &str = "only ModelMesh reads it";

pub(super) static RUNTIME: Object = Object {
    name: "ServingRuntimeSpec",
    fields: &[
        used("supportedModelFormats", List(&Obj(&SUPPORTED_FORMAT))),
        used("protocolVersions", List(&Text)),
        used("disabled", Flag),
        used("multiModel", Flag),
        used("containers", List(&Obj(&CONTAINER))),
        used("volumes", List(&Obj(&VOLUME))),
        used("nodeSelector", TEXT_MAP),
        used("affinity", Obj(&AFFINITY)),
        used("tolerations", List(&Obj(&TOLERATION))),
        used("imagePullSecrets", List(&Obj(&LOCAL_REF))),
        used("labels", TEXT_MAP),
        used("annotations", TEXT_MAP),
        unsupported("workerSpec", Any, ONE_NODE),
        unsupported("resourceClaims", Any, "ask for devices under resources.limits"),
        ignored_with_advice("hostIPC", Flag, "mount an emptyDir at /dev/shm"),
        ignored_with_advice("schedulerName", Text, "Muster has one scheduler"),
        ignored_with_advice("builtInAdapter", Any, MODEL_MESH),
        ignored_with_advice("grpcDataEndpoint", Text, MODEL_MESH),
        ignored_with_advice("grpcEndpoint", Text, MODEL_MESH),
        ignored_with_advice("httpDataEndpoint", Text, MODEL_MESH),
        ignored_with_advice("replicas", Int32, MODEL_MESH),
        ignored_with_advice("storageHelper", Any, MODEL_MESH),
    ],
};

static SUPPORTED_FORMAT: Object = Object {
    name: "SupportedModelFormat",
    fields: &[
        used("name", Text),
        used("version", Text),
        used("autoSelect", Flag),
        used("priority", Int32),
    ],
};

const NO_ROUTER: &str = "the gateway executes the graph, so it has no replicas";
const ONE_TIMEOUT: &str = "use spec.timeout";

pub(super) static GRAPH: Object = Object {
    name: "InferenceGraphSpec",
    fields: &[
        used("nodes", Map(&Obj(&ROUTER))),
        used("timeout", Int64),
        used("routerTimeouts", Obj(&ROUTER_TIMEOUTS)),
        ignored_with_advice("affinity", Any, NO_ROUTER),
        ignored_with_advice("maxReplicas", Int32, NO_ROUTER),
        ignored_with_advice("minReplicas", Int32, NO_ROUTER),
        ignored_with_advice("nodeName", Text, NO_ROUTER),
        ignored_with_advice("nodeSelector", TEXT_MAP, NO_ROUTER),
        ignored_with_advice("resources", Any, NO_ROUTER),
        ignored_with_advice("scaleMetric", Text, NO_ROUTER),
        ignored_with_advice("scaleTarget", Int32, NO_ROUTER),
        ignored_with_advice("serviceAccountName", Text, NO_ROUTER),
        ignored_with_advice("tolerations", List(&Any), NO_ROUTER),
    ],
};

static ROUTER_TIMEOUTS: Object = Object {
    name: "InferenceGraphRouterTimeouts",
    fields: &[
        used("serviceClient", Int64),
        ignored_with_advice("serverIdle", Int64, ONE_TIMEOUT),
        ignored_with_advice("serverRead", Int64, ONE_TIMEOUT),
        ignored_with_advice("serverWrite", Int64, ONE_TIMEOUT),
    ],
};

static ROUTER: Object = Object {
    name: "InferenceRouter",
    fields: &[used("routerType", Text), used("steps", List(&Obj(&STEP)))],
};

static STEP: Object = Object {
    name: "InferenceStep",
    fields: &[
        used("name", Text),
        used("serviceName", Text),
        used("serviceUrl", Text),
        used("nodeName", Text),
        used("data", Text),
        used("weight", Int64),
        used("condition", Text),
        used("dependency", Text),
        used("mapPredictionsToInstances", Flag),
    ],
};
