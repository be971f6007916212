//! TrainingRuntime (`trainer.kubeflow.org/v1alpha1`): a blueprint for the TrainJobs of a namespace.

use muster_apimachinery::ResourceInfo;

use crate::annotations::{self, POD_TEMPLATE};
use crate::jobs::plain::JOB_SPEC;
use crate::jobs::trainjob::runtimes;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Definition, Properties};
use crate::schema::Type::{Any, List, Object as Obj};
use crate::schema::{Field, Object, check_names, used};

pub(crate) struct TrainingRuntime;

impl Definition for TrainingRuntime {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "trainer.kubeflow.org",
                version: "v1alpha1",
                kind: runtimes::NAMESPACED,
                plural: "trainingruntimes",
                singular: "trainingruntime",
                ..ResourceInfo::NAMESPACED
            },
            fields: FIELDS,
            ..Properties::DEFAULT
        }
    }

    fn check(&self, runtime: &JsonCursor<'_>, findings: &mut Findings) {
        check(runtime, findings);
    }
}

/// The fields of a runtime. Values are checked with each job that refers to it, which may patch
/// them.
pub(crate) const FIELDS: &[Field] = &[used("spec", Any)];

pub(crate) fn check(runtime: &JsonCursor<'_>, findings: &mut Findings) {
    let spec = runtime.field("spec");
    match spec.value() {
        Some(value) if !value.is_object() => findings.wrong_type(spec.path(), "an object", value),
        Some(value) => check_names(value, Obj(&SPEC), spec.path(), findings),
        None => findings.required(spec.path(), "describe the runtime"),
    }
    for (_, setting) in spec.field("podGroupPolicy").field("volcano").entries() {
        let advice = "use the annotation kueue.x-k8s.io/podset-required-topology";
        findings.not_acted_on(setting.path(), ("PodGroupPolicy", "volcano"), advice);
    }
    for job in spec.field("template").field("spec").field("replicatedJobs").items() {
        let pod = job.field("template").field("spec").field("template");
        annotations::check(&pod.field("metadata"), POD_TEMPLATE, findings);
    }
}

static SPEC: Object = Object {
    name: "TrainingRuntimeSpec",
    fields: &[
        used("podGroupPolicy", Any),
        used("mlPolicy", Obj(&POLICY)),
        used("template", Obj(&JOB_SET)),
    ],
};

static POLICY: Object = Object {
    name: "MLPolicy",
    fields: &[
        used("numNodes", Any),
        used("jax", Any),
        used("xgboost", Any),
        used("flux", Any),
        used("torch", Obj(&TORCH)),
        used("mpi", Obj(&MPI)),
    ],
};

static TORCH: Object = Object {
    name: "TorchMLPolicySource",
    fields: &[used("numProcPerNode", Any), used("elasticPolicy", Any), used("envInjection", Any)],
};

static MPI: Object = Object {
    name: "MPIMLPolicySource",
    fields: &[
        used("numProcPerNode", Any),
        used("mpiImplementation", Any),
        used("sshAuthMountPath", Any),
        used("runLauncherAsNode", Any),
    ],
};

static JOB_SET: Object = Object {
    name: "JobSetTemplateSpec",
    fields: &[used("metadata", Any), used("spec", Obj(&JOB_SET_SPEC))],
};

static JOB_SET_SPEC: Object = Object {
    name: "JobSetSpec",
    fields: &[
        used("activeDeadlineSeconds", Any),
        used("coordinator", Any),
        used("failurePolicy", Any),
        used("managedBy", Any),
        used("network", Any),
        used("startupPolicy", Any),
        used("successPolicy", Any),
        used("suspend", Any),
        used("ttlSecondsAfterFinished", Any),
        used("volumeClaimPolicies", Any),
        used("replicatedJobs", List(&Obj(&REPLICATED_JOB))),
    ],
};

static REPLICATED_JOB: Object = Object {
    name: "ReplicatedJob",
    fields: &[
        used("name", Any),
        used("groupName", Any),
        used("replicas", Any),
        used("dependsOn", Any),
        used("template", Obj(&JOB)),
    ],
};

static JOB: Object = Object {
    name: "JobTemplateSpec",
    fields: &[used("metadata", Any), used("spec", Obj(&JOB_SPEC))],
};
