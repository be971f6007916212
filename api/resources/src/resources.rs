//! Every resource of the API. A new one is a file and a line in [`REGISTRY`].

mod cluster_role;
mod cluster_role_binding;
mod cluster_training_runtime;
mod config_map;
mod entries;
mod event;
mod experiment;
mod isolation_policy;
mod lease;
mod namespace;
mod node;
mod persistent_volume_claim;
mod pipeline;
mod pipeline_experiment;
mod pipeline_run;
mod pipeline_version;
pub(crate) mod pod_group;
pub(crate) mod priority_class;
mod profile;
mod recurring_run;
pub(crate) mod resource_quota;
mod reviews;
mod role;
mod role_binding;
mod secret;
mod service_account;
mod step_result;
mod suggestion;
#[cfg(test)]
mod tests;
mod training_runtime;
mod trial;
mod unix_account;

pub use self::resource_quota::is_quota_key;
use crate::queues;
use crate::queues::Version::{V1Beta1, V1Beta2};
use crate::resource::Definition;
use crate::serving;

/// All resources, in the order in which messages list them. Newer versions of a kind come first.
pub(crate) static REGISTRY: &[&dyn Definition] = &[
    &crate::pytorch::PyTorchJob,
    &crate::tensorflow::TfJob,
    &crate::xgboost::XgBoostJob,
    &crate::jax::JaxJob,
    &crate::paddle::PaddleJob,
    &crate::mxnet::MxJob,
    &crate::mpi::MpiJob,
    &crate::mpi::MpiJobV1,
    &crate::trainjob::TrainJob,
    &crate::plain::BatchJob,
    &crate::plain::BarePod,
    &experiment::Experiment,
    &trial::Trial,
    &suggestion::Suggestion,
    &pipeline_run::PipelineRun,
    &recurring_run::RecurringRun,
    &pipeline::Pipeline,
    &pipeline_version::PipelineVersion,
    &pipeline_experiment::PipelineExperiment,
    &step_result::StepResult,
    &serving::InferenceService,
    &serving::InferenceGraph,
    &serving::ServingRuntime::Namespaced,
    &serving::ServingRuntime::Cluster,
    &crate::notebook::Notebook { version: "v1" },
    &crate::notebook::Notebook { version: "v1beta1" },
    &crate::notebook::Notebook { version: "v1alpha1" },
    &crate::pod_default::PodDefault,
    &cluster_training_runtime::ClusterTrainingRuntime,
    &training_runtime::TrainingRuntime,
    &config_map::ConfigMap,
    &secret::Secret,
    &persistent_volume_claim::PersistentVolumeClaim,
    &namespace::Namespace,
    &service_account::ServiceAccount,
    &resource_quota::ResourceQuota,
    &priority_class::PriorityClass,
    &pod_group::PodGroup,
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
    &role::Role,
    &role_binding::RoleBinding,
    &cluster_role::ClusterRole,
    &cluster_role_binding::ClusterRoleBinding,
    &profile::Profile { version: "v1" },
    &profile::Profile { version: "v1beta1" },
    &unix_account::UnixAccount,
    &isolation_policy::IsolationPolicy,
    &crate::retention::RetentionPolicy,
    &lease::Lease,
    &node::Node,
    &event::Event,
    &reviews::LOCAL_SUBJECT_ACCESS_REVIEW,
    &reviews::SELF_SUBJECT_ACCESS_REVIEW,
    &reviews::SELF_SUBJECT_REVIEW,
    &reviews::SELF_SUBJECT_RULES_REVIEW,
    &reviews::SUBJECT_ACCESS_REVIEW,
    &reviews::TOKEN_REVIEW,
    #[cfg(test)]
    &tests::Sweep,
];
