//! Jobs that run several gangs, one after the other.
//!
//! A job's [`GangSpec`] is always that of its current step, and holds the other steps. Admission
//! returns it at the main step, so that whatever reads or changes an admitted job sees the
//! training.

use serde::{Deserialize, Serialize};

use crate::gang::{GangSpec, RoleIndex, RoleSpec};
use crate::policy::RunPolicy;
use crate::scheduling::SchedulingPolicy;
use crate::time::Millis;

/// The label that names the replicated job of a pod of a JobSet or TrainJob.
pub const REPLICATED_JOB_LABEL: &str = "jobset.sigs.k8s.io/replicatedjob-name";
/// The label and annotation in which the pods of a JobSet see how often their gang has restarted.
pub const RESTART_ATTEMPT: &str = "jobset.sigs.k8s.io/restart-attempt";
/// The annotation of a pod with the subdomain under which the names of its gang resolve, if that
/// is not the job's name.
pub const SUBDOMAIN: &str = "jobset.sigs.k8s.io/subdomain";

/// A value of the annotation `muster.dev/resume` with this prefix also repeats the job's downloads.
pub const REFRESH_PREFIX: &str = "refresh:";

/// The steps around the current one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Steps {
    pub before: Vec<Step>,
    /// The rules of the current step.
    pub rules: StepRules,
    pub after: Vec<Step>,
    /// The position of the step that trains.
    pub main: usize,
}

/// A step other than the current one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// Of the policies, it has only `backoff_limit`. The others belong to the whole job.
    pub gang: GangSpec,
    pub rules: StepRules,
}

/// When a step ends.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StepRules {
    /// The roles whose replicas must all succeed. If it is empty, [`GangSpec::success`] applies.
    pub awaited: Vec<RoleIndex>,
    /// Whether one of the awaited roles is enough.
    pub needs_one: bool,
    /// How long the step may run.
    pub time_limit: Option<Millis>,
}

impl Step {
    /// Creates a step, and drops the policies of `gang` that belong to the whole job.
    pub fn new(gang: GangSpec, rules: StepRules) -> Self {
        let backoff_limit = gang.run_policy.backoff_limit;
        let run_policy = RunPolicy { backoff_limit, ..RunPolicy::default() };
        let scheduling = SchedulingPolicy::default();
        Self { gang: GangSpec { run_policy, scheduling, steps: None, ..gang }, rules }
    }
}

impl GangSpec {
    /// Joins steps into one job with the given policies, and returns it at its main step.
    ///
    /// # Panics
    /// If there is no step at `main`.
    pub fn from_steps(
        mut steps: Vec<Step>,
        main: usize,
        run_policy: RunPolicy,
        scheduling: SchedulingPolicy,
    ) -> Self {
        let after = steps.split_off(main + 1);
        let Step { gang, rules } = steps.remove(main);
        Self {
            run_policy: RunPolicy { backoff_limit: gang.run_policy.backoff_limit, ..run_policy },
            scheduling,
            steps: Some(Box::new(Steps { before: steps, rules, after, main })),
            ..gang
        }
    }

    /// Returns the same job at another step, or at its last one if it has too few.
    pub fn at_step(mut self, position: usize) -> Self {
        let Some(steps) = self.steps.take() else { return self };
        let Steps { before: mut all, rules, mut after, main } = *steps;
        let run_policy = self.run_policy.clone();
        let scheduling = self.scheduling.clone();
        all.push(Step::new(self, rules));
        all.append(&mut after);

        let position = position.min(all.len() - 1);
        let mut gang = Self::from_steps(all, position, run_policy, scheduling);
        if let Some(steps) = &mut gang.steps {
            steps.main = main;
        }
        gang
    }

    /// The position of the current step.
    pub fn step(&self) -> usize {
        self.steps.as_ref().map_or(0, |steps| steps.before.len())
    }

    /// The position of the step that trains.
    pub fn main_step(&self) -> usize {
        self.steps.as_ref().map_or(0, |steps| steps.main)
    }

    /// The gang of the step that trains.
    pub fn main_gang(&self) -> &Self {
        self.gangs().nth(self.main_step()).unwrap_or(self)
    }

    pub fn has_next_step(&self) -> bool {
        self.steps.as_ref().is_some_and(|steps| !steps.after.is_empty())
    }

    /// The gangs of all steps, in order.
    pub fn gangs(&self) -> impl Iterator<Item = &Self> {
        let before = self.steps.iter().flat_map(|steps| &steps.before).map(|step| &step.gang);
        let after = self.steps.iter().flat_map(|steps| &steps.after).map(|step| &step.gang);
        before.chain([self]).chain(after)
    }

    /// The roles of all steps, in order.
    pub fn all_roles(&self) -> impl Iterator<Item = &RoleSpec> {
        self.gangs().flat_map(|gang| &gang.roles)
    }

    /// The roles of all steps.
    pub fn all_roles_mut(&mut self) -> impl Iterator<Item = &mut RoleSpec> {
        let steps = self.steps.iter_mut().flat_map(|steps| {
            let Steps { before, after, .. } = &mut **steps;
            before.iter_mut().chain(after)
        });
        self.roles.iter_mut().chain(steps.flat_map(|step| &mut step.gang.roles))
    }

    /// Whether [`Self::flatten_steps`] keeps all of the job's work.
    pub fn can_flatten_steps(&self) -> bool {
        self.steps
            .as_ref()
            .is_none_or(|steps| steps.after.is_empty() && steps.rules.awaited.is_empty())
    }

    /// Turns the earlier steps into init containers of every replica. Later steps stay.
    pub fn flatten_steps(&mut self) {
        let Some(steps) = self.steps.take() else { return };
        let earlier_roles = steps.before.iter().flat_map(|step| &step.gang.roles);
        for earlier in earlier_roles.rev().map(|role| &role.pod) {
            for pod in self.roles.iter_mut().map(|role| &mut role.pod) {
                let containers = earlier.init_containers.iter().chain(&earlier.containers);
                pod.init_containers.splice(..0, containers.cloned());
                for volume in &earlier.volumes {
                    if pod.volumes.iter().all(|known| known.name != volume.name) {
                        pod.volumes.push(volume.clone());
                    }
                }
            }
        }

        if !steps.after.is_empty() {
            self.steps = Some(Box::new(Steps { before: Vec::new(), main: 0, ..*steps }));
            return;
        }
        let limits = self.run_policy.active_deadline.into_iter().chain(steps.rules.time_limit);
        self.run_policy.active_deadline = limits.min();
    }
}
