//! The steps of a job, grouped into the gangs that run them.

use muster_model::{GangSpec, RunPolicy};
use serde_json::Value;

use super::{Outcome, StepState, Steps};

/// A job that runs as several gangs. Each starts, restarts and ends on its own.
///
/// The methods take the state of each gang.
#[derive(Debug, Clone, PartialEq)]
pub struct Workflow {
    /// The steps. One without pods is in no gang.
    pub steps: Steps,
    /// The gangs, in the order of their first steps.
    pub gangs: Vec<StepGang>,
    /// The index of the gang that stands for the job, such as the trainer's.
    pub main: usize,
    /// The policy of the whole job. A gang has the restart limit and deadline of its steps.
    pub run_policy: RunPolicy,
}

/// Steps that start and restart together.
#[derive(Debug, Clone, PartialEq)]
pub struct StepGang {
    /// The index of the step of each role.
    pub steps: Vec<usize>,
    /// The gang. Its roles have the names of its steps.
    pub gang: GangSpec,
    /// The pod template of each role, with all of its fields.
    pub templates: Vec<Value>,
}

impl StepGang {
    /// Returns the name of its first role, which is unique in the workflow.
    pub fn name(&self) -> &str {
        self.gang.roles.first().map_or("", |role| &role.name.0)
    }
}

impl Workflow {
    /// Returns the state of each step. A step without pods has succeeded.
    pub fn step_states(&self, states: &[StepState]) -> Vec<StepState> {
        let mut step_states = vec![StepState::Succeeded; self.steps.steps.len()];
        for (gang, state) in self.gangs.iter().zip(states) {
            for step in &gang.steps {
                step_states[*step] = *state;
            }
        }
        step_states
    }

    /// Returns the names of the steps of other gangs that a gang still waits for.
    pub fn awaited(&self, gang: usize, states: &[StepState]) -> Vec<&str> {
        let step_states = self.step_states(states);
        let members = &self.gangs[gang].steps;
        let mut names = Vec::new();
        for dependency in members.iter().flat_map(|step| &self.steps.steps[*step].depends_on) {
            let name = self.steps.steps[dependency.step].name.as_str();
            let is_met = dependency.until.is_met_by(step_states[dependency.step]);
            if !is_met && !members.contains(&dependency.step) && !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }

    /// Whether a gang that has not started may start now.
    pub fn may_start(&self, gang: usize, states: &[StepState]) -> bool {
        self.awaited(gang, states).is_empty() && self.outcome(states).is_none()
    }

    /// Returns how the job has ended.
    pub fn outcome(&self, states: &[StepState]) -> Option<Outcome> {
        self.steps.outcome(&self.step_states(states))
    }
}
