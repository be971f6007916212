//! Every resource of the API. A new one is a file and a line in [`NON_JOBS`] or [`JOB_KINDS`].

#[cfg(test)]
mod tests;

use std::sync::LazyLock;

use crate::jobs::kinds::JOB_KINDS;
use crate::queues;
use crate::queues::Version::{V1Beta1, V1Beta2};
use crate::resource::Definition;
use crate::serving;

/// All resources, in the order in which messages list them. Newer versions of a kind come first.
pub(crate) static REGISTRY: LazyLock<Vec<&dyn Definition>> =
    LazyLock::new(|| [JOB_KINDS, NON_JOBS].concat());

static NON_JOBS: &[&dyn Definition] = &[
    &crate::experiments::experiment::Experiment,
    &crate::experiments::trial::Trial,
    &crate::experiments::suggestion::Suggestion,
    &crate::pipelines::pipeline_run::PipelineRun,
    &crate::pipelines::recurring_run::RecurringRun,
    &crate::pipelines::pipeline::Pipeline,
    &crate::pipelines::pipeline_version::PipelineVersion,
    &crate::pipelines::pipeline_experiment::PipelineExperiment,
    &crate::pipelines::step_result::StepResult,
    &serving::InferenceService,
    &serving::InferenceGraph,
    &serving::ServingRuntime::Namespaced,
    &serving::ServingRuntime::Cluster,
    &crate::models::Model,
    &crate::models::DataSet,
    &crate::notebooks::Notebook { version: "v1" },
    &crate::notebooks::Notebook { version: "v1beta1" },
    &crate::notebooks::Notebook { version: "v1alpha1" },
    &crate::tensorboards::Tensorboard,
    &crate::pods::pod_default::PodDefault,
    &crate::jobs::cluster_training_runtime::ClusterTrainingRuntime,
    &crate::jobs::training_runtime::TrainingRuntime,
    &crate::pods::config_map::ConfigMap,
    &crate::pods::secret::Secret,
    &crate::pods::persistent_volume_claim::PersistentVolumeClaim,
    &crate::access::namespace::Namespace,
    &crate::access::service_account::ServiceAccount,
    &crate::queues::resource_quota::ResourceQuota,
    &crate::queues::priority_class::PriorityClass,
    &crate::queues::pod_group::PodGroup,
    &queues::Settings,
    &queues::ClusterQueue(V1Beta2),
    &queues::ClusterQueue(V1Beta1),
    &queues::LocalQueue(V1Beta2),
    &queues::LocalQueue(V1Beta1),
    &queues::Cohort(V1Beta2),
    &queues::Cohort(V1Beta1),
    &queues::ResourceFlavor(V1Beta2),
    &queues::ResourceFlavor(V1Beta1),
    &queues::WorkloadPriorityClass(V1Beta2),
    &queues::WorkloadPriorityClass(V1Beta1),
    &queues::Topology(V1Beta2),
    &queues::Topology(V1Beta1),
    &queues::Workload,
    &crate::access::role::Role,
    &crate::access::role_binding::RoleBinding,
    &crate::access::cluster_role::ClusterRole,
    &crate::access::cluster_role_binding::ClusterRoleBinding,
    &crate::access::profile::Profile { version: "v1" },
    &crate::access::profile::Profile { version: "v1beta1" },
    &crate::access::unix_account::UnixAccount,
    &crate::access::isolation_policy::IsolationPolicy,
    &crate::cluster::retention::RetentionPolicy,
    &queues::maintenance_window::Window,
    &crate::cluster::webhook::Webhook,
    &crate::cluster::webhook::Notification,
    &crate::cluster::lease::Lease,
    &crate::cluster::node::Node,
    &crate::cluster::event::Event,
    &crate::access::reviews::LOCAL_SUBJECT_ACCESS_REVIEW,
    &crate::access::reviews::SELF_SUBJECT_ACCESS_REVIEW,
    &crate::access::reviews::SELF_SUBJECT_REVIEW,
    &crate::access::reviews::SELF_SUBJECT_RULES_REVIEW,
    &crate::access::reviews::SUBJECT_ACCESS_REVIEW,
    &crate::access::reviews::TOKEN_REVIEW,
    #[cfg(test)]
    &tests::Sweep,
];
