//! Ordered steps: the replicated jobs of a JobSet or of a training runtime, and the rules for when
//! each starts and when the whole has ended.
//!
//! [`Steps`] is what the manifest says. A [`Workflow`] groups the steps into gangs. Neither has
//! state: a Muster cluster and the Kubernetes operator pass in the states that they observe.

mod read;
#[cfg(test)]
mod tests;
mod workflow;

use muster_model::Millis;
use serde_json::{Value, json};

pub use self::workflow::{StepGang, Workflow};

/// The steps of a job. Their dependencies have no cycle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Steps {
    /// The steps in the order of the manifest.
    pub steps: Vec<Step>,
    /// Which steps must succeed.
    pub success: SuccessPolicy,
}

/// One replicated job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The name of the replicated job.
    pub name: String,
    /// The number of Jobs that upstream creates for it, which is the unit of the status.
    pub jobs: u32,
    /// What must happen before it starts.
    pub depends_on: Vec<Dependency>,
    /// How often it may restart. `None` if the manifest sets no limit.
    pub restart_limit: Option<u32>,
    /// How long it may run.
    pub deadline: Option<Millis>,
}

/// A step that another one waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dependency {
    /// The index of the step.
    pub step: usize,
    /// The state that it must reach.
    pub until: Until,
}

/// The `status` of a dependency.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// All of its pods are ready, or it has succeeded.
    Ready,
    /// It has succeeded.
    Complete,
}

/// When a job has succeeded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SuccessPolicy {
    /// Whether all targets must succeed. Otherwise one is enough.
    pub needs_all: bool,
    /// The indexes of the steps that count.
    pub targets: Vec<usize>,
}

/// The state of a step, or of a gang of steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepState {
    /// It has not started.
    Waiting,
    /// It has started, and some of its pods are not ready.
    Active,
    /// All of its pods are ready.
    Ready,
    /// It has succeeded, and does not run again.
    Succeeded,
    /// It has failed, and has no restarts left.
    Failed,
}

/// How a job with steps has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The success policy is met.
    Succeeded,
    /// A step has failed.
    Failed {
        /// The index of the step.
        step: usize,
    },
}

/// Whether the steps of a job may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    /// They may.
    Live,
    /// The job is suspended.
    Suspended,
    /// The job has ended.
    Ended,
}

impl Until {
    fn is_met_by(self, state: StepState) -> bool {
        state == StepState::Succeeded || (self == Self::Ready && state == StepState::Ready)
    }
}

impl Steps {
    /// Returns the index of the step with this name.
    pub fn index_of(&self, name: &str) -> Option<usize> {
        self.steps.iter().position(|step| step.name == name)
    }

    /// Whether the step `later` waits for the step `earlier`, directly or through others.
    pub fn comes_after(&self, later: usize, earlier: usize) -> bool {
        self.predecessors(later)[earlier]
    }

    /// Says of each step whether the step `later` waits for it, directly or through others.
    pub(crate) fn predecessors(&self, later: usize) -> Vec<bool> {
        let mut is_visited = vec![false; self.steps.len()];
        let mut pending = vec![later];
        while let Some(step) = pending.pop() {
            for dependency in &self.steps[step].depends_on {
                if !std::mem::replace(&mut is_visited[dependency.step], true) {
                    pending.push(dependency.step);
                }
            }
        }
        is_visited
    }

    /// Returns how the job has ended, given the state of each step. Success comes first, because
    /// steps that only serve others often fail when those leave.
    pub fn outcome(&self, states: &[StepState]) -> Option<Outcome> {
        let has_succeeded = |step: &usize| states[*step] == StepState::Succeeded;
        let mut targets = self.success.targets.iter();
        let is_success = if self.success.needs_all {
            targets.all(has_succeeded)
        } else {
            targets.any(|step| self.steps[*step].jobs > 0 && has_succeeded(step))
        };
        if is_success {
            return Some(Outcome::Succeeded);
        }

        let step = states.iter().position(|state| *state == StepState::Failed)?;
        Some(Outcome::Failed { step })
    }

    /// Returns the `jobsStatus` of a TrainJob, which is the `replicatedJobsStatus` of a JobSet.
    pub fn jobs_status(&self, states: &[StepState], activity: Activity) -> Value {
        let steps = self.steps.iter().zip(states);
        steps.map(|(step, state)| job_status(&step.name, step.jobs, *state, activity)).collect()
    }
}

/// Returns the status of a replicated job that has this many Jobs.
pub(crate) fn job_status(name: &str, jobs: u32, state: StepState, activity: Activity) -> Value {
    let count = |holds: bool| if holds { jobs } else { 0 };
    let is_live = activity == Activity::Live;
    let is_over = matches!(state, StepState::Succeeded | StepState::Failed);
    json!({
        "name": name,
        "ready": count(is_live && state == StepState::Ready),
        "succeeded": count(state == StepState::Succeeded),
        "failed": count(state == StepState::Failed),
        "active": count(is_live && matches!(state, StepState::Active | StepState::Ready)),
        "suspended": count(activity == Activity::Suspended && !is_over),
    })
}
