//! Kueue's resources, and the scheduler's configuration that they and a few others add up to.
//!
//! Each resource has one function that reads a manifest. Admission calls it for its findings, and
//! [`update_config`] for its result.

mod change;
mod cluster_queue;
mod cohort;
mod flavor;
mod limits;
mod local_queue;
pub(crate) mod maintenance_window;
mod member;
pub(crate) mod pod_group;
pub(crate) mod priority_class;
pub(crate) mod resource_quota;
mod row;
pub(crate) mod scheduling;
mod settings;
mod team;
#[cfg(test)]
mod tests;
mod topology;
mod workload;
mod workload_priority_class;

use std::collections::BTreeMap;

use muster_apimachinery::ResourceInfo;
use muster_model::ObjectKey;
use muster_model::maintenance::MAINTENANCE_WINDOWS;
use muster_model::queues::{CohortName, FlavorName, QueueName, SchedulerConfig};
use serde_json::Value;

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

pub use change::{ChangeError, GpuQuotas, ModelQuota, QueueChange, Setting, nvidia_gpus};
pub(crate) use cluster_queue::ClusterQueue;
pub(crate) use cohort::Cohort;
pub(crate) use flavor::ResourceFlavor;
pub(crate) use local_queue::LocalQueue;
pub use row::{QueueRow, ResourceRow};
pub(crate) use settings::Settings;
pub use team::Team;
pub(crate) use topology::Topology;
pub(crate) use workload::Workload;
pub(crate) use workload_priority_class::WorkloadPriorityClass;

/// The API version in which Muster writes Kueue's objects.
pub const API_VERSION: &str = "kueue.x-k8s.io/v1beta2";

/// The stored name of the resource of ClusterQueues.
pub const CLUSTER_QUEUES: &str = "clusterqueues.kueue.x-k8s.io";
/// The stored name of the resource of LocalQueues.
pub const LOCAL_QUEUES: &str = "localqueues.kueue.x-k8s.io";
/// The stored name of the resource of Cohorts.
pub const COHORTS: &str = "cohorts.kueue.x-k8s.io";
/// The stored name of the resource of PriorityClasses.
pub const PRIORITY_CLASSES: &str = "priorityclasses.scheduling.k8s.io";
/// The stored name of the resource of ResourceFlavors.
pub const FLAVORS: &str = "resourceflavors.kueue.x-k8s.io";
const TOPOLOGIES: &str = "topologies.kueue.x-k8s.io";
const WORKLOAD_PRIORITY_CLASSES: &str = "workloadpriorityclasses.kueue.x-k8s.io";
const SETTINGS: &str = "schedulerconfigs.muster.dev";
const NAMESPACES: &str = "namespaces";

/// The resources whose objects are part of the scheduler's configuration.
pub const CONFIG_RESOURCES: [&str; 10] = [
    CLUSTER_QUEUES,
    LOCAL_QUEUES,
    COHORTS,
    PRIORITY_CLASSES,
    FLAVORS,
    TOPOLOGIES,
    WORKLOAD_PRIORITY_CLASSES,
    SETTINGS,
    NAMESPACES,
    MAINTENANCE_WINDOWS,
];

/// A version of Kueue's API. Both accept the fields of either, and objects are stored as submitted.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Version {
    V1Beta2,
    V1Beta1,
}

impl Version {
    /// The defaults for a cluster-scoped resource in this version.
    fn info(self) -> ResourceInfo {
        let version = match self {
            Self::V1Beta2 => "v1beta2",
            Self::V1Beta1 => "v1beta1",
        };
        ResourceInfo { group: "kueue.x-k8s.io", version, ..ResourceInfo::CLUSTER }
    }
}

/// Applies a stored object, or with `None` its deletion, to the configuration. Returns whether the
/// configuration has changed. Objects of other resources are not parsed.
pub fn update_config(config: &mut SchedulerConfig, key: &ObjectKey, json: Option<&str>) -> bool {
    if !CONFIG_RESOURCES.contains(&key.resource.as_str()) {
        return false;
    }
    let manifest: Option<Value> = json.and_then(|json| serde_json::from_str(json).ok());
    apply(config, key, manifest.as_ref())
}

pub(crate) fn apply(
    config: &mut SchedulerConfig,
    key: &ObjectKey,
    manifest: Option<&Value>,
) -> bool {
    let object = manifest.map(JsonCursor::root);
    let name = key.name.clone();
    let object = object.as_ref();
    let findings = &mut Findings::default();
    match key.resource.as_str() {
        CLUSTER_QUEUES => {
            let queue = object.map(|queue| cluster_queue::read(queue, findings));
            set(&mut config.queues, QueueName(name), queue)
        }
        LOCAL_QUEUES => {
            let queues = config.local_queues.entry(key.namespace.clone()).or_default();
            let has_changed =
                set(queues, name, object.map(|queue| local_queue::read(queue, findings)));
            if queues.is_empty() {
                config.local_queues.remove(&key.namespace);
            }
            has_changed
        }
        COHORTS => {
            let cohort = object.map(|cohort| cohort::read(cohort, findings));
            set(&mut config.cohorts, CohortName(name), cohort)
        }
        FLAVORS => {
            let flavor = object.map(|flavor| flavor::read(flavor, findings));
            set(&mut config.flavors, FlavorName(name), flavor)
        }
        TOPOLOGIES => {
            set(&mut config.topologies, name, object.map(|found| topology::read(found, findings)))
        }
        PRIORITY_CLASSES => {
            set(&mut config.priority_classes, name, object.map(priority_class::read))
        }
        WORKLOAD_PRIORITY_CLASSES => {
            set(&mut config.workload_priority_classes, name, object.map(priority_class::read))
        }
        NAMESPACES => {
            let labels =
                object.map(|namespace| namespace.field("metadata").field("labels").text_map());
            set(&mut config.namespace_labels, name, labels.filter(|labels| !labels.is_empty()))
        }
        MAINTENANCE_WINDOWS => {
            let window = object.map(|window| maintenance_window::read(window, findings));
            set(&mut config.maintenance_windows, name, window)
        }
        SETTINGS => {
            settings::read(object.unwrap_or(&JsonCursor::root(&Value::Null)), config, findings);
            true
        }
        _ => false,
    }
}

/// Inserts or removes an entry, and returns whether that changed the map.
fn set<K: Ord, V: PartialEq>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) -> bool {
    let has_changed = map.get(&key) != value.as_ref();
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
    has_changed
}

/// Reads a field whose value is one of several words. The first is the default.
fn choice<T: Copy>(field: &JsonCursor<'_>, words: &[(&str, T)], findings: &mut Findings) -> T {
    let Some(text) = field.nonempty() else { return words[0].1 };
    words.iter().find(|(word, _)| *word == text).map(|(_, value)| *value).unwrap_or_else(|| {
        let supported: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
        findings.not_supported(field.path(), text, &supported);
        words[0].1
    })
}

/// Reads a field that names another object.
fn reference(field: &JsonCursor<'_>, findings: &mut Findings) -> Option<String> {
    let name = field.nonempty()?;
    if !muster_model::is_dns1123_subdomain(name) {
        findings.invalid(field.path(), name, crate::resource::InvalidName::Subdomain.to_string());
    }
    Some(name.to_owned())
}
