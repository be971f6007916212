//! Renders the state as Kubernetes objects.

mod array;
pub(crate) mod disk_pressure;
mod event;
mod job;
mod names;
mod node;
mod pod;
mod pod_template;
mod stored;
mod summary;
mod version;

pub use array::{IndexError, IndexNumbers, array_summary};
pub use event::{job_event, object_event, waiting_event};
pub(crate) use job::{LAST_APPLIED_ANNOTATION, job_selector, managed_object};
pub use job::{job_object, job_ref};
pub use names::jobs_behind_name;
pub use node::{node_object, node_ref};
pub(crate) use pod::{PlacedReplica, own_fields, owner_references, pod_uid};
pub use pod::{has_pods, pod_name, pod_ranks, replica_pod};
pub(crate) use pod_template::PodTemplate;
pub use pod_template::PodTemplates;
pub(crate) use stored::{
    implied_namespace, is_in_use, shipped_object, shipped_objects, unreadable_reason,
};
pub use stored::{object_key, objects_of, stored_object};
pub use summary::{LeaderView, gang_phase, job_summary, replica_summaries};
pub(crate) use version::{VERSIONS_PER_INDEX, index_of_version, set_version, with_version};
