//! `k8s.io/api/core/v1`: pod templates, pods, containers, volumes.

use super::Type::{self, Any, Flag, Int32, Int64, List, Map, Object as Obj, Quantity, Text};
use super::lifecycle::{LIFECYCLE, POD_SECURITY, PROBE, SECURITY};
use super::scheduling::{AFFINITY, SPREAD, TOLERATION};
use super::{
    Field, Object, descriptive, ignored, ignored_unless, ignored_with_advice, unsupported, used,
};

const TEXTS: Type = List(&Text);
const TEXT_MAP: Type = Map(&Text);
const OWNERS: Type = List(&Obj(&OWNER));

/// The `metadata` of every object. Server-managed fields are removed before a manifest is stored.
pub(crate) static METADATA: Object = Object {
    name: "ObjectMeta",
    fields: &[
        used("name", Text),
        used("generateName", Text),
        used("namespace", Text),
        used("labels", TEXT_MAP),
        used("annotations", TEXT_MAP),
        used("finalizers", TEXTS),
        used("ownerReferences", OWNERS),
        descriptive("clusterName", Text),
        descriptive("creationTimestamp", Text),
        descriptive("deletionGracePeriodSeconds", Int64),
        descriptive("deletionTimestamp", Text),
        descriptive("generation", Int64),
        descriptive("managedFields", List(&Any)),
        descriptive("resourceVersion", Text),
        descriptive("selfLink", Text),
        descriptive("uid", Text),
    ],
};

static OWNER: Object = Object {
    name: "OwnerReference",
    fields: &[
        used("apiVersion", Text),
        used("kind", Text),
        used("name", Text),
        used("uid", Text),
        used("controller", Flag),
        used("blockOwnerDeletion", Flag),
    ],
};

/// The `metadata` of a pod template. As in Kubernetes, a pod takes its name and namespace from its
/// job.
static TEMPLATE_METADATA: Object = Object {
    name: "PodTemplateMeta",
    fields: &[
        used("labels", TEXT_MAP),
        used("annotations", TEXT_MAP),
        ignored_with_advice("finalizers", TEXTS, "set them on the job"),
        ignored_with_advice("ownerReferences", OWNERS, "set them on the job"),
        descriptive("name", Text),
        descriptive("generateName", Text),
        descriptive("namespace", Text),
        descriptive("creationTimestamp", Text),
    ],
};

pub(crate) static POD_TEMPLATE: Object = Object {
    name: "PodTemplateSpec",
    fields: &[used("metadata", Obj(&TEMPLATE_METADATA)), used("spec", Obj(&POD))],
};

/// `activeDeadlineSeconds` must come first; see [`with_deadline`]. Services replace the first
/// three, and notebooks the first four.
static POD_FIELDS: [Field; 43] = [
    ignored_with_advice("activeDeadlineSeconds", Int64, "use spec.runPolicy.activeDeadlineSeconds"),
    ignored_unless("serviceAccount", Text, &["default"]),
    ignored_unless("serviceAccountName", Text, &["default"]),
    ignored_unless("automountServiceAccountToken", Flag, &["false"]),
    used("containers", List(&Obj(&CONTAINER))),
    used("initContainers", List(&Obj(&CONTAINER))),
    used("volumes", List(&Obj(&VOLUME))),
    used("nodeSelector", TEXT_MAP),
    used("affinity", Obj(&AFFINITY)),
    used("tolerations", List(&Obj(&TOLERATION))),
    used("priorityClassName", Text),
    used("restartPolicy", Text),
    used("terminationGracePeriodSeconds", Int64),
    used("imagePullSecrets", List(&Obj(&LOCAL_REF))),
    unsupported("ephemeralContainers", Any, "add it to containers"),
    unsupported(
        "resourceClaims",
        Any,
        "ask for devices under resources.limits, and leave out the claim of a ComputeDomain: jobs \
         use the IMEX channel of their nodes",
    ),
    ignored("dnsConfig", Any),
    ignored("hostAliases", List(&Any)),
    ignored("hostIPC", Flag),
    ignored("hostPID", Flag),
    ignored_unless("hostUsers", Flag, &["true"]),
    ignored("hostname", Text),
    ignored("hostnameOverride", Text),
    ignored_with_advice("nodeName", Text, "use nodeSelector"),
    ignored("os", Any),
    ignored("overhead", Map(&Quantity)),
    ignored("preemptionPolicy", Text),
    ignored("priority", Int32),
    ignored("readinessGates", List(&Any)),
    ignored_with_advice("resources", Obj(&RESOURCES), "set them on the containers"),
    ignored("runtimeClassName", Text),
    used("schedulingGates", List(&Any)),
    used("schedulingGroup", Any),
    used("securityContext", Obj(&POD_SECURITY)),
    ignored("shareProcessNamespace", Flag),
    ignored("subdomain", Text),
    ignored("topologySpreadConstraints", List(&Obj(&SPREAD))),
    ignored("workloadRef", Any),
    ignored_unless("dnsPolicy", Text, &["Default", "ClusterFirst", "ClusterFirstWithHostNet"]),
    ignored_unless("enableServiceLinks", Flag, &["false"]),
    ignored_unless("hostNetwork", Flag, &["true"]),
    ignored_unless("schedulerName", Text, &["muster", "default-scheduler"]),
    ignored("setHostnameAsFQDN", Flag),
];

pub(crate) static POD: Object = Object { name: "PodSpec", fields: &POD_FIELDS };

/// The spec of a bare pod, in which `activeDeadlineSeconds` has an effect.
pub(crate) static BARE_POD: Object = Object { name: "PodSpec", fields: &BARE_POD_FIELDS };

/// The template of a Job, in which `activeDeadlineSeconds` limits each index of an array.
pub(crate) static JOB_POD_TEMPLATE: Object = Object {
    name: "PodTemplateSpec",
    fields: &[used("metadata", Obj(&TEMPLATE_METADATA)), used("spec", Obj(&BARE_POD))],
};

static BARE_POD_FIELDS: [Field; 43] = with_deadline(POD_FIELDS);

const fn with_deadline(mut fields: [Field; 43]) -> [Field; 43] {
    fields[0] = used("activeDeadlineSeconds", Int64);
    fields
}

pub(crate) static NOTEBOOK_POD: Object =
    Object { name: "NotebookPodSpec", fields: &NOTEBOOK_POD_FIELDS };

static NOTEBOOK_POD_FIELDS: [Field; 43] = {
    let mut fields = POD_FIELDS;
    fields[0] =
        unsupported("activeDeadlineSeconds", Int64, "use the annotation muster.dev/idle-timeout");
    // A notebook is always an editor of its namespace.
    fields[2] = ignored_unless("serviceAccountName", Text, &["default", "default-editor"]);
    fields[3] = used("automountServiceAccountToken", Flag);
    fields
};

pub(crate) static CONTAINER: Object = Object {
    name: "Container",
    fields: &[
        used("name", Text),
        used("image", Text),
        used("imagePullPolicy", Text),
        used("command", TEXTS),
        used("args", TEXTS),
        used("workingDir", Text),
        used("env", List(&Obj(&ENV))),
        used("envFrom", List(&Obj(&ENV_FROM))),
        used("ports", List(&Obj(&PORT))),
        used("resources", Obj(&RESOURCES)),
        used("restartPolicy", Text),
        used("volumeMounts", List(&Obj(&MOUNT))),
        unsupported("volumeDevices", Any, "mount a hostPath volume"),
        ignored("lifecycle", Obj(&LIFECYCLE)),
        used("livenessProbe", Obj(&PROBE)),
        used("readinessProbe", Obj(&PROBE)),
        ignored("restartPolicyRules", List(&Any)),
        used("securityContext", Obj(&SECURITY)),
        used("startupProbe", Obj(&PROBE)),
        ignored("resizePolicy", List(&Any)),
        ignored_with_advice("stdin", Flag, "use muster exec -i"),
        ignored("stdinOnce", Flag),
        used("terminationMessagePath", Text),
        ignored_unless("terminationMessagePolicy", Text, &["File"]),
        ignored_with_advice("tty", Flag, "use muster exec -it"),
    ],
};

static PORT: Object = Object {
    name: "ContainerPort",
    fields: &[
        used("name", Text),
        used("containerPort", Int32),
        descriptive("protocol", Text),
        ignored("hostIP", Text),
        ignored("hostPort", Int32),
    ],
};

pub(crate) static RESOURCES: Object = Object {
    name: "ResourceRequirements",
    fields: &[
        used("limits", Map(&Quantity)),
        used("requests", Map(&Quantity)),
        unsupported("claims", Any, "ask for devices under limits"),
    ],
};

pub(crate) static ENV: Object = Object {
    name: "EnvVar",
    fields: &[used("name", Text), used("value", Text), used("valueFrom", Obj(&ENV_SOURCE))],
};

static ENV_SOURCE: Object = Object {
    name: "EnvVarSource",
    fields: &[
        used("fieldRef", Obj(&FIELD_REF)),
        used("resourceFieldRef", Obj(&RESOURCE_REF)),
        used("configMapKeyRef", Obj(&KEY_REF)),
        used("secretKeyRef", Obj(&KEY_REF)),
        unsupported("fileKeyRef", Any, "write the value itself"),
    ],
};

static FIELD_REF: Object = Object {
    name: "ObjectFieldSelector",
    fields: &[ignored_unless("apiVersion", Text, &["v1"]), used("fieldPath", Text)],
};

static RESOURCE_REF: Object = Object {
    name: "ResourceFieldSelector",
    fields: &[used("containerName", Text), used("resource", Text), used("divisor", Quantity)],
};

static KEY_REF: Object = Object {
    name: "KeySelector",
    fields: &[used("name", Text), used("key", Text), used("optional", Flag)],
};

pub(crate) static ENV_FROM: Object = Object {
    name: "EnvFromSource",
    fields: &[
        used("prefix", Text),
        used("configMapRef", Obj(&NAME_REF)),
        used("secretRef", Obj(&NAME_REF)),
    ],
};

pub(crate) static NAME_REF: Object =
    Object { name: "ConfigMapEnvSource", fields: &[used("name", Text), used("optional", Flag)] };

pub(crate) static LOCAL_REF: Object =
    Object { name: "LocalObjectReference", fields: &[used("name", Text)] };

pub(crate) static MOUNT: Object = Object {
    name: "VolumeMount",
    fields: &[
        used("name", Text),
        used("mountPath", Text),
        used("subPath", Text),
        used("readOnly", Flag),
        used("subPathExpr", Text),
        ignored("mountPropagation", Text),
        ignored("recursiveReadOnly", Text),
    ],
};

const HOST_PATH_ADVICE: &str = "mount it on the nodes and use a hostPath volume";

/// The fields of a volume besides its name: its possible sources.
pub(crate) static VOLUME: Object = Object {
    name: "Volume",
    fields: &[
        used("name", Text),
        used("emptyDir", Obj(&EMPTY_DIR)),
        used("hostPath", Obj(&HOST_PATH)),
        used("configMap", Obj(&CONFIG_MAP)),
        used("secret", Obj(&SECRET)),
        used("downwardAPI", Obj(&DOWNWARD)),
        used("projected", Obj(&PROJECTED)),
        used("persistentVolumeClaim", Obj(&CLAIM)),
        unsupported("awsElasticBlockStore", Any, HOST_PATH_ADVICE),
        unsupported("azureDisk", Any, HOST_PATH_ADVICE),
        unsupported("azureFile", Any, HOST_PATH_ADVICE),
        unsupported("cephfs", Any, HOST_PATH_ADVICE),
        unsupported("cinder", Any, HOST_PATH_ADVICE),
        unsupported("csi", Any, HOST_PATH_ADVICE),
        unsupported("ephemeral", Any, "use emptyDir"),
        unsupported("fc", Any, HOST_PATH_ADVICE),
        unsupported("flexVolume", Any, HOST_PATH_ADVICE),
        unsupported("flocker", Any, HOST_PATH_ADVICE),
        unsupported("gcePersistentDisk", Any, HOST_PATH_ADVICE),
        unsupported("gitRepo", Any, "clone it in an init container"),
        unsupported("glusterfs", Any, HOST_PATH_ADVICE),
        unsupported("image", Any, "copy the files to the nodes and use a hostPath volume"),
        unsupported("iscsi", Any, HOST_PATH_ADVICE),
        unsupported("nfs", Any, HOST_PATH_ADVICE),
        unsupported("photonPersistentDisk", Any, HOST_PATH_ADVICE),
        unsupported("portworxVolume", Any, HOST_PATH_ADVICE),
        unsupported("quobyte", Any, HOST_PATH_ADVICE),
        unsupported("rbd", Any, HOST_PATH_ADVICE),
        unsupported("scaleIO", Any, HOST_PATH_ADVICE),
        unsupported("storageos", Any, HOST_PATH_ADVICE),
        unsupported("vsphereVolume", Any, HOST_PATH_ADVICE),
    ],
};

static EMPTY_DIR: Object = Object {
    name: "EmptyDirVolumeSource",
    fields: &[used("medium", Text), used("sizeLimit", Quantity)],
};

static HOST_PATH: Object =
    Object { name: "HostPathVolumeSource", fields: &[used("path", Text), used("type", Text)] };

static CLAIM: Object = Object {
    name: "PersistentVolumeClaimVolumeSource",
    fields: &[used("claimName", Text), used("readOnly", Flag)],
};

const ITEMS: Type = List(&Obj(&KEY_PATH));

static KEY_PATH: Object = Object {
    name: "KeyToPath",
    fields: &[used("key", Text), used("path", Text), used("mode", Int32)],
};

static CONFIG_MAP: Object = Object {
    name: "ConfigMapVolumeSource",
    fields: &[
        used("name", Text),
        used("optional", Flag),
        used("items", ITEMS),
        used("defaultMode", Int32),
    ],
};

static SECRET: Object = Object {
    name: "SecretVolumeSource",
    fields: &[
        used("secretName", Text),
        used("optional", Flag),
        used("items", ITEMS),
        used("defaultMode", Int32),
    ],
};

static DOWNWARD: Object = Object {
    name: "DownwardAPIVolumeSource",
    fields: &[used("items", List(&Obj(&FIELD_FILE))), used("defaultMode", Int32)],
};

static FIELD_FILE: Object = Object {
    name: "DownwardAPIVolumeFile",
    fields: &[
        used("path", Text),
        used("fieldRef", Obj(&FIELD_REF)),
        used("resourceFieldRef", Obj(&RESOURCE_REF)),
        used("mode", Int32),
    ],
};

static PROJECTED: Object = Object {
    name: "ProjectedVolumeSource",
    fields: &[used("sources", List(&Obj(&PROJECTION))), used("defaultMode", Int32)],
};

const NO_TOKEN: &str = "replicas get no credentials for the API; keep a user token in a Secret";

static PROJECTION: Object = Object {
    name: "VolumeProjection",
    fields: &[
        used("configMap", Obj(&PROJECTED_OBJECT)),
        used("secret", Obj(&PROJECTED_OBJECT)),
        used("downwardAPI", Obj(&PROJECTED_FIELDS)),
        unsupported("clusterTrustBundle", Any, "keep the certificates in a ConfigMap"),
        unsupported("podCertificate", Any, NO_TOKEN),
        unsupported("serviceAccountToken", Any, NO_TOKEN),
    ],
};

static PROJECTED_FIELDS: Object =
    Object { name: "DownwardAPIProjection", fields: &[used("items", List(&Obj(&FIELD_FILE)))] };

static PROJECTED_OBJECT: Object = Object {
    name: "ConfigMapProjection",
    fields: &[used("name", Text), used("optional", Flag), used("items", ITEMS)],
};
