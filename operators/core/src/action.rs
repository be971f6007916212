//! The input and the output of a reconciliation.

use std::sync::Arc;

use muster_model::{ConditionType, Generation, ObjectMeta, Rank, StatusConditions, Timestamp};
use serde_json::Value;

use crate::dependents::Dependents;
use crate::job::Job;
use crate::ledger::Ledger;
use crate::nodes::Nodes;
use crate::plan::{InvalidJob, Plan};
use crate::pod::Pod;
use crate::turns::{Claim, Turns};

/// What the operator knows about a job.
#[derive(Debug, Clone, Copy)]
pub struct Observation<'a> {
    pub job: &'a Job,
    /// Required if [`Job::needs_plan`].
    pub plan: Option<&'a Result<Plan, InvalidJob>>,
    /// The pods that the job controls, as they all were at one moment.
    pub pods: &'a [Arc<Pod>],
    /// Whether `pods` were listed after the job was read. Otherwise they may be out of date.
    pub pods_are_current: bool,
    /// The last state of failed pods that have been removed since the previous reconciliation.
    pub departed: &'a [Arc<Pod>],
    pub nodes: &'a Nodes,
    pub turns: &'a Turns,
    /// Why the last attempt to create the job's pods failed.
    pub refusal: Option<&'a Refusal>,
    /// The state of the object at [`Job::predecessor_path`], if the job controls one.
    pub predecessor: Option<&'a Predecessor>,
    pub now: Timestamp,
    /// Unpredictable bits.
    pub random: u128,
}

/// A request to create a pod, or an object that pods need, which cannot succeed as things are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The gang, as in [`Action::EnterStep`]. `None` if the job has no steps.
    pub step: Option<usize>,
    pub generation: Generation,
    pub kind: RefusalKind,
    pub message: String,
}

/// Whether a [`Refusal`] can end while the job stays the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalKind {
    /// The object is invalid.
    Invalid,
    /// A quota, a permission or an object of the same name is in the way.
    Blocked,
    /// The API server has failed, for example because an admission webhook is down.
    Unavailable,
}

/// A JobSet, or the Job of an MPI launcher, that upstream's operator has created. Its pods belong
/// to another controller, so they cannot be adopted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Predecessor {
    Active,
    Suspended,
    Deleting,
    Succeeded,
    Failed { message: String },
}

impl Predecessor {
    /// Reads a JobSet or a Job.
    pub fn read(object: &Value) -> Self {
        for condition in StatusConditions::of(object).iter().filter(|known| known.holds()) {
            match condition.kind() {
                "Complete" | "Completed" => return Self::Succeeded,
                "Failed" => return Self::Failed { message: condition.message().to_owned() },
                _ => {}
            }
        }
        if object.is_deleting() {
            Self::Deleting
        } else if object["spec"]["suspend"] == true {
            Self::Suspended
        } else {
            Self::Active
        }
    }
}

/// How long a deleted pod may take to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Grace {
    /// As long as its spec says.
    Whole,
    /// This many seconds, at least one.
    Seconds(u32),
    /// Not at all. The pod's node must be checked again first: see [`crate::NodeFault::is_off`].
    Force,
}

/// One thing to do.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// List the job's pods, and reconcile again with the result.
    ListPods,
    /// Store the ledger, provided that the job is unchanged and no earlier action has failed. If it
    /// is not stored, the remaining actions are void.
    Record(Box<Ledger>),
    /// The following actions concern this gang of a job with steps; see [`Plan::of_step`].
    EnterStep(usize),
    /// Make sure that these [`Plan::dependents`] exist. If they do not, no pod is created.
    CreateDependents(Dependents),
    /// Create [`Plan::pod`].
    CreatePod(Rank),
    /// Remove the operator's scheduling gate from the pod with this uid.
    ReleasePod(Arc<Pod>),
    /// End the containers of the pod with this uid, and keep it for its logs.
    StopPod(Arc<Pod>),
    /// Delete the pod with this uid.
    DeletePod { pod: Arc<Pod>, grace: Grace },
    /// Delete the object at this path after its dependents, if the job controls it.
    DeleteObject { path: String },
    /// Delete the job.
    DeleteJob,
    /// Store the status. One that is not urgent may be delayed.
    WriteStatus { status: Value, is_urgent: bool },
    /// Emit an event for a change of the job's state.
    Announce { condition: ConditionType, holds: bool, message: String },
    /// Emit a warning event, unless the same was emitted before.
    Warn { reason: &'static str, message: String },
}

/// The result of a reconciliation.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Outcome {
    /// The actions in order. Neighboring actions on pods may run concurrently.
    pub actions: Vec<Action>,
    /// The job's entry in [`Turns`].
    pub claim: Option<Claim>,
    /// When to reconcile again if nothing changes.
    pub wake: Option<Timestamp>,
}

impl Outcome {
    pub(crate) fn wake_at(&mut self, at: Timestamp) {
        self.wake = Some(self.wake.map_or(at, |earlier| earlier.min(at)));
    }

    /// Whether `at` has come. If not, the job is reconciled again then.
    pub(crate) fn is_due(&mut self, at: Timestamp, now: Timestamp) -> bool {
        if at > now {
            self.wake_at(at);
        }
        at <= now
    }

    pub(crate) fn warn(&mut self, reason: &'static str, message: String) {
        self.actions.push(Action::Warn { reason, message });
    }

    /// Stops a pod, unless it has ended or is about to.
    pub(crate) fn stop(&mut self, pod: &Arc<Pod>) {
        if !pod.is_over && !pod.is_stopped && !pod.is_terminating() {
            self.actions.push(Action::StopPod(Arc::clone(pod)));
        }
    }

    /// Deletes the pods that are not being deleted yet.
    pub(crate) fn delete<'p>(
        &mut self,
        pods: impl IntoIterator<Item = &'p Arc<Pod>>,
        grace: impl Fn(&Pod) -> Grace,
    ) {
        for pod in pods.into_iter().filter(|pod| !pod.is_terminating()) {
            self.actions.push(Action::DeletePod { pod: Arc::clone(pod), grace: grace(pod) });
        }
    }
}
