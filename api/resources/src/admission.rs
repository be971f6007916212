//! The inputs and results of admission that the definitions of resources see.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{FieldError, GangSpec, JobKey, Namespace};
use serde_json::Value;

use crate::jobs::steps::Workflow;
use crate::jobs::trainjob::runtimes::Runtimes;
use crate::parse::findings::Warning;
use crate::queues::scheduling::group;
use crate::serving::ServingRuntimes;

/// The inputs of admission besides the manifest.
#[derive(Debug, Clone)]
pub struct AdmitContext {
    /// The default namespace for manifests that name none.
    pub namespace: Namespace,
    /// The suffix for `generateName`: five random lower-case letters or digits.
    pub name_suffix: String,
    /// The runtimes that a TrainJob may refer to.
    pub runtimes: Runtimes,
    /// The runtimes that an InferenceService of the manifest's namespace can use.
    pub serving_runtimes: ServingRuntimes,
    /// The PodGroups of the manifest's namespace.
    pub pod_groups: group::PodGroups,
    /// The manifests of the PodDefaults in the manifest's namespace.
    pub pod_defaults: Vec<Value>,
    /// The algorithms that external services provide, as `algorithm/NAME` or `earlyStopping/NAME`.
    pub services: BTreeSet<String>,
}

/// An accepted job manifest.
#[derive(Debug, Clone, PartialEq)]
pub struct Admitted {
    /// The job's kind, namespace and name.
    pub key: JobKey,
    /// The manifest as stored: with name and namespace, without status and server-managed fields.
    /// Defaults are not filled in.
    pub manifest: Value,
    /// The gang that the job expands to.
    pub gang: GangSpec,
    /// The gangs that run instead of `gang` on Kubernetes, if the job has ordered steps.
    pub workflow: Option<Workflow>,
    /// The runtime of a TrainJob, as JSON, unless it is built in.
    pub runtime: Option<String>,
    /// Warnings for the manifest's author.
    pub warnings: Vec<Warning>,
    /// The job's labels.
    pub labels: BTreeMap<String, String>,
    /// The job's annotations.
    pub annotations: BTreeMap<String, String>,
    /// The directory that the manifest was submitted from.
    pub submit_dir: Option<String>,
    /// Whether another controller manages the job: it is stored and never acted on.
    pub managed_by_other: bool,
}

/// Admits a job that another object would create. Returns `None` if the manifest is not a job.
pub(crate) type AdmitJob = fn(&Value, &AdmitContext) -> Option<Result<Admitted, Vec<FieldError>>>;
