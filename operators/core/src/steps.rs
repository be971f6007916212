//! Jobs whose steps run as several gangs.
//!
//! Each gang has its own plan and ledger, and is reconciled as if it were a job. This module
//! decides which gangs may run, merges their outcomes, and ends the job. The ledgers of the gangs
//! are stored in that of the job, so one write records both that a step has ended and that the next
//! has begun.

mod plan;
mod round;

use muster_kinds::steps::{Activity, StepState};
use muster_model::Generation;

pub(crate) use self::plan::StepPlans;
use self::round::Round;
use crate::action::{Action, Observation, Outcome};
use crate::job::Job;
use crate::late_runtime;
use crate::ledger::{End, Ledger, Phase, Run};
use crate::plan::Plan;
use crate::reconcile::reconcile as reconcile_gang;

/// Decides what to do about a job.
pub fn reconcile(seen: &Observation<'_>) -> Outcome {
    let job = seen.job;
    let plan = match seen.plan {
        _ if !job.is_managed() => return Outcome::default(),
        Some(Ok(plan)) => plan,
        Some(Err(invalid)) if invalid.lacks_runtime && late_runtime::can_wait(seen) => {
            return late_runtime::wait(seen);
        }
        _ => return reconcile_gang(seen),
    };
    let Some(steps) = plan.steps.as_deref() else { return reconcile_gang(seen) };

    match &job.ledger {
        Some(ledger) if ledger.steps.is_none() => continue_as_one_gang(seen, steps),
        Some(ledger) if matches!(ledger.phase, Phase::Ended { .. }) => {
            clean_up(seen, steps, ledger)
        }
        _ if job.has_final_condition() => reconcile_gang(seen),
        None if seen.predecessor.is_some() => reconcile_gang(seen),
        _ => Round::new(seen, plan, steps).run(),
    }
}

/// Continues a job that was started as one gang, as by upstream's operator. It changes to steps as
/// soon as it has no pods, and keeps its restart counts.
fn continue_as_one_gang(seen: &Observation<'_>, steps: &StepPlans) -> Outcome {
    let mut outcome = reconcile_gang(seen);
    let Some(stored) = &seen.job.ledger else { return outcome };
    if outcome.actions == [Action::ListPods] {
        return outcome;
    }

    let later = steps.indexes().find(|gang| steps.awaits_end_of_training(*gang));
    if !seen.pods.is_empty() {
        if let Some(gang) = later
            && !matches!(stored.phase, Phase::Ended { .. })
        {
            let message = format!(
                "The job was started as one gang, so step {} does not run after the training. \
                 Suspend and resume the job to run it as steps.",
                steps.name(gang)
            );
            outcome.warn("StepSkipped", message);
        }
        return outcome;
    }

    // A job that was started to end with its training must not wait for a companion from now on.
    let has_companion = steps.indexes().any(|gang| steps.is_awaited_companion(gang));
    if has_companion && later.is_none() && stored.generation.0 > 0 {
        return outcome;
    }

    let mut training = match outcome.actions.first() {
        Some(Action::Record(ledger)) => Ledger::clone(ledger),
        _ => stored.clone(),
    };
    match training.phase {
        Phase::Waiting { .. } => {}
        // The generation that was about to begin waits for the steps before it.
        Phase::Creating if training.generation > stored.generation => {
            training.generation = Generation(training.generation.0 - 1);
            training.run = Run { began: seen.now, ..Run::default() };
            training.enter(Phase::Waiting { until: seen.now }, seen.now);
        }
        _ => return outcome,
    }

    let mut ledger = Ledger { started: training.started, ..round::new_ledger(seen) };
    ledger.steps = Some([(steps.name(steps.workflow.main).to_owned(), training)].into());
    outcome.actions.retain(|action| matches!(action, Action::Announce { .. }));
    outcome.actions.insert(0, Action::Record(Box::new(ledger)));
    outcome.claim = None;
    outcome.wake_at(seen.now);
    outcome
}

/// Cleans up after a job that has ended with this ledger, and writes its final status.
fn clean_up(seen: &Observation<'_>, steps: &StepPlans, ledger: &Ledger) -> Outcome {
    let job = Job { ledger: Some(ledger.clone()), ..seen.job.clone() };
    let mut outcome = reconcile_gang(&Observation { job: &job, ..*seen });

    let state = |gang: usize| ledger.step(steps.name(gang)).and_then(final_state);
    let states: Vec<StepState> =
        steps.indexes().map(|gang| state(gang).unwrap_or(StepState::Waiting)).collect();
    for action in &mut outcome.actions {
        if let Action::WriteStatus { status, .. } = action {
            status["jobsStatus"] = steps.jobs_status(&states, Activity::Ended);
        }
    }

    if let Some(position) =
        outcome.actions.iter().position(|action| matches!(action, Action::Record(_)))
    {
        let groups = steps.indexes().filter_map(|gang| steps.plan(gang).and_then(Plan::pod_group));
        let deletions = groups.map(|group| Action::DeleteObject { path: group.path() });
        outcome.actions.splice(position..position, deletions);
    }
    outcome
}

/// Returns the state of a gang that has ended.
fn final_state(ledger: &Ledger) -> Option<StepState> {
    match &ledger.phase {
        Phase::Ended { end: End::Succeeded, .. } => Some(StepState::Succeeded),
        Phase::Ended { .. } => Some(StepState::Failed),
        _ => None,
    }
}

impl Ledger {
    /// The ledger of the gang with this name, if it has begun.
    fn step(&self, name: &str) -> Option<&Self> {
        self.steps.as_ref()?.get(name)
    }

    fn set_step(&mut self, name: &str, ledger: Self) {
        self.steps.get_or_insert_default().insert(name.to_owned(), ledger);
    }
}
