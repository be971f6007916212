//! The fields of a JobSet.

use crate::schema::Type::{Any, Flag, Int32, Int64, List, Object as Obj, Text};
use crate::schema::core::JOB_POD_TEMPLATE;
use crate::schema::{Object, descriptive, ignored, ignored_unless, ignored_with_advice, used};

pub(super) static SPEC: Object = Object {
    name: "JobSetSpec",
    fields: &[
        used("replicatedJobs", List(&Obj(&REPLICATED_JOB))),
        used("network", Obj(&NETWORK)),
        used("successPolicy", Obj(&SUCCESS_POLICY)),
        used("failurePolicy", Obj(&FAILURE_POLICY)),
        used("startupPolicy", Obj(&STARTUP_POLICY)),
        used("coordinator", Obj(&COORDINATOR)),
        used("volumeClaimPolicies", List(&Any)),
        used("suspend", Flag),
        used("managedBy", Text),
        used("activeDeadlineSeconds", Int64),
        used("ttlSecondsAfterFinished", Int32),
    ],
};

static REPLICATED_JOB: Object = Object {
    name: "ReplicatedJob",
    fields: &[
        used("name", Text),
        used("groupName", Text),
        used("replicas", Int32),
        used("dependsOn", List(&Obj(&DEPENDENCY))),
        used("template", Obj(&JOB)),
    ],
};

static DEPENDENCY: Object =
    Object { name: "DependsOn", fields: &[used("name", Text), used("status", Text)] };

static JOB: Object = Object {
    name: "JobTemplateSpec",
    fields: &[descriptive("metadata", Any), used("spec", Obj(&JOB_SPEC))],
};

const RESTART_ADVICE: &str = "use backoffLimit";

static JOB_SPEC: Object = Object {
    name: "ReplicatedJobSpec",
    fields: &[
        used("template", Obj(&JOB_POD_TEMPLATE)),
        used("completions", Int32),
        used("parallelism", Int32),
        used("completionMode", Text),
        used("backoffLimit", Int32),
        used("activeDeadlineSeconds", Int64),
        ignored_with_advice("backoffLimitPerIndex", Int32, RESTART_ADVICE),
        ignored_with_advice("maxFailedIndexes", Int32, RESTART_ADVICE),
        ignored_with_advice("podFailurePolicy", Any, RESTART_ADVICE),
        ignored_with_advice("ttlSecondsAfterFinished", Int32, "set it on the JobSet"),
        ignored_unless("suspend", Flag, &["false"]),
        ignored_unless("podReplacementPolicy", Text, &["Failed", "TerminatingOrFailed"]),
        ignored("successPolicy", Any),
        ignored("scheduling", Any),
        ignored("managedBy", Text),
        ignored("manualSelector", Flag),
        descriptive("selector", Any),
    ],
};

static NETWORK: Object = Object {
    name: "Network",
    fields: &[
        used("subdomain", Text),
        ignored_unless("enableDNSHostnames", Flag, &["true"]),
        ignored_unless("publishNotReadyAddresses", Flag, &["true"]),
    ],
};

static SUCCESS_POLICY: Object = Object {
    name: "JobSetSuccessPolicy",
    fields: &[used("operator", Text), used("targetReplicatedJobs", List(&Text))],
};

static FAILURE_POLICY: Object = Object {
    name: "FailurePolicy",
    fields: &[
        used("maxRestarts", Int32),
        used("rules", List(&Obj(&FAILURE_RULE))),
        ignored_unless("restartStrategy", Text, &["Recreate", "BlockingRecreate"]),
    ],
};

static FAILURE_RULE: Object = Object {
    name: "FailurePolicyRule",
    fields: &[
        descriptive("name", Text),
        used("action", Text),
        used("onJobFailureReasons", List(&Text)),
        used("onJobFailureMessagePatterns", List(&Text)),
        used("targetReplicatedJobs", List(&Text)),
    ],
};

static STARTUP_POLICY: Object =
    Object { name: "StartupPolicy", fields: &[used("startupPolicyOrder", Text)] };

static COORDINATOR: Object = Object {
    name: "Coordinator",
    fields: &[used("replicatedJob", Text), used("jobIndex", Int32), used("podIndex", Int32)],
};
