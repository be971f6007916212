//! L1: the decisions of the Kubernetes operator.
//!
//! [`reconcile()`] maps a job, its pods, the unhealthy nodes and the time to a list of actions. It
//! remembers nothing: what must outlast the process is in the job's [`Ledger`], an annotation that
//! is written before the actions that follow from it.
//!
//! Three rules keep ranks and generations apart, whatever the age of a cache or the number of
//! operators:
//!
//! - A rank's pod always has the same name, and is removed by force only from a node that is known
//!   to be off.
//! - Pods are created with a scheduling gate, which is removed only once the job's pods are exactly
//!   those of one generation.
//!   Within a generation, only a rank that its peers can do without starts a second time.
//! - Nothing follows from the absence of a pod until the API server has confirmed it.

mod action;
mod blame;
mod dependents;
mod ending;
mod gang;
mod job;
mod job_set;
mod late_runtime;
mod ledger;
mod mpi;
mod nodes;
mod plan;
mod pod;
mod pod_group;
mod pod_template;
mod reconcile;
mod recovery;
mod settings;
pub mod sidecar;
mod status;
mod steps;
#[cfg(test)]
mod tests;
mod turns;

pub use action::{Action, Grace, Observation, Outcome, Predecessor, Refusal, RefusalKind};
pub use dependents::{Dependent, Dependents, IfExists, api_path};
pub use job::{Job, kinds};
pub use ledger::Ledger;
pub use nodes::{NodeFault, Nodes};
pub use plan::{InvalidJob, Plan};
pub use pod::{GATE, OPERATOR_LABEL, Pod, STOP_DEADLINE_SECONDS, items};
pub use pod_group::VOLCANO;
pub use pod_template::JOB_NAME_LABEL;
pub use settings::Settings;
pub use steps::reconcile;
pub use turns::{Claim, Shortage, TurnPosition, Turns};
