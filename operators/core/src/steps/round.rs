//! One reconciliation of a job that has steps and has not ended.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use muster_kinds::steps::{self, Activity, StepState, Until};
use muster_model::ConditionType;
use serde_json::Value;

use super::{StepPlans, clean_up, final_state, reconcile_gang};
use crate::action::{Action, Observation, Outcome};
use crate::dependents::{Dependent, Dependents};
use crate::ending;
use crate::gang::Gang;
use crate::job::Job;
use crate::ledger::{End, Ledger, Phase};
use crate::plan::Plan;
use crate::pod::{Pod, items};
use crate::status::{Report, Status, waiting_condition};

/// Returns the ledger of a job none of whose steps has begun.
pub(super) fn new_ledger(seen: &Observation<'_>) -> Ledger {
    Ledger {
        phase: Phase::Running,
        steps: Some(BTreeMap::new()),
        ..Ledger::new(seen.job.uid.clone(), seen.now)
    }
}

pub(super) struct Round<'a> {
    seen: &'a Observation<'a>,
    plan: &'a Plan,
    steps: &'a StepPlans,
    /// The pods of each gang.
    pods: Vec<Vec<Arc<Pod>>>,
    /// The departed pods of each gang.
    departed: Vec<Vec<Arc<Pod>>>,
    /// The paths of the job's Services. Only a round that deletes objects needs them.
    service_paths: OnceCell<Vec<String>>,
    /// The ledger that is stored before the actions.
    ledger: Ledger,
    /// The ledgers of gangs that are stored only once the actions have succeeded.
    late_ledgers: Vec<(usize, Ledger)>,
    /// The events. They are emitted only after the ledger is stored.
    events: Vec<Action>,
    /// What keeps one of the gangs from starting.
    obstacle: Option<String>,
    outcome: Outcome,
}

impl<'a> Round<'a> {
    pub(super) fn new(seen: &'a Observation<'a>, plan: &'a Plan, steps: &'a StepPlans) -> Self {
        Self {
            seen,
            plan,
            steps,
            pods: steps.pods_by_gang(seen.pods),
            departed: steps.pods_by_gang(seen.departed),
            ledger: seen.job.ledger.clone().unwrap_or_else(|| new_ledger(seen)),
            service_paths: OnceCell::new(),
            late_ledgers: Vec::new(),
            events: Vec::new(),
            obstacle: None,
            outcome: Outcome::default(),
        }
    }

    pub(super) fn run(mut self) -> Outcome {
        if self.seen.job.ledger.is_none() {
            self.announce(ConditionType::Created, true, "was accepted");
            self.recover_finished_gangs();
        }
        self.update_start();

        let mut states: Vec<StepState> =
            self.steps.indexes().map(|gang| self.state(gang)).collect();
        let mut job = Job { status: Status::read(&Value::Null), ..self.seen.job.clone() };
        for gang in self.steps.indexes() {
            if self.is_held(gang, &states) {
                continue;
            }
            let outcome = self.decide(gang, &mut job);
            if outcome.actions == [Action::ListPods] {
                return outcome;
            }
            self.merge(gang, outcome);
            states[gang] = self.state(gang);
        }

        match self.end(&states) {
            Some(end) => self.finish(end, &states),
            None => self.go_on(&states),
        }
    }

    fn is_suspended(&self) -> bool {
        self.steps.workflow.run_policy.suspend
    }

    fn announce(&mut self, condition: ConditionType, holds: bool, predicate: &str) {
        let message = format!("{} {predicate}.", self.seen.job.subject());
        self.events.push(Action::Announce { condition, holds, message });
    }

    /// Finds the gangs that had succeeded before the ledger was lost, as by `kubectl replace`, and
    /// whose pods are gone: the status says so, or a step that waited for them has pods.
    fn recover_finished_gangs(&mut self) {
        let workflow = &self.steps.workflow;
        let mut finished = Vec::new();
        for status in items(&self.seen.job.status.stored["jobsStatus"]) {
            if status["succeeded"].as_u64().is_some_and(|count| count > 0) {
                finished
                    .extend(status["name"].as_str().and_then(|name| workflow.steps.index_of(name)));
            }
        }
        for (gang, pods) in workflow.gangs.iter().zip(&self.pods) {
            if pods.is_empty() {
                continue;
            }
            let earlier =
                gang.steps.iter().flat_map(|step| &workflow.steps.steps[*step].depends_on);
            let completed = earlier.filter(|dependency| dependency.until == Until::Complete);
            finished.extend(completed.map(|dependency| dependency.step));
        }

        for (gang, pods) in workflow.gangs.iter().zip(&self.pods) {
            if pods.is_empty() && finished.contains(&gang.steps[0]) {
                let mut ledger = Ledger::new(self.seen.job.uid.clone(), self.seen.now);
                ledger.enter(Phase::Ended { end: End::Succeeded, is_clean: true }, self.seen.now);
                self.ledger.set_step(gang.name(), ledger);
            }
        }
    }

    fn update_start(&mut self) {
        let is_new = self.seen.job.ledger.is_none();
        let was_started = self.ledger.started.is_some();
        if self.is_suspended() && (was_started || is_new) {
            self.ledger.started = None;
            self.announce(ConditionType::Suspended, true, "is suspended");
        }
        if !self.is_suspended() && !was_started {
            self.ledger.started = Some(self.seen.now);
            if !is_new {
                self.announce(ConditionType::Suspended, false, "is resumed");
            }
        }
    }

    fn state(&self, gang: usize) -> StepState {
        let (Some(plan), Some(ledger)) =
            (self.steps.plan(gang), self.ledger.step(self.steps.name(gang)))
        else {
            return StepState::Waiting;
        };
        if let Some(state) = final_state(ledger) {
            return state;
        }

        let members = Gang::new(plan, ledger, &self.pods[gang]);
        let ready = members.count(|pod| pod.is_ready && !pod.is_terminating());
        match ledger.phase {
            Phase::Waiting { .. } => StepState::Waiting,
            Phase::Running if ready == plan.gang.size() => StepState::Ready,
            _ => StepState::Active,
        }
    }

    /// Whether a gang has no pods and may not create any.
    fn is_held(&self, gang: usize, states: &[StepState]) -> bool {
        if states[gang] != StepState::Waiting || !self.pods[gang].is_empty() {
            return false;
        }
        if self.is_suspended() {
            // A gang that has begun notes the suspension.
            return self.ledger.step(self.steps.name(gang)).is_none();
        }
        !self.steps.workflow.may_start(gang, states)
            || (self.steps.follows_training(gang) && self.is_training_finishing())
    }

    /// Whether a container beside the trainer may still write what a later step reads.
    fn is_training_finishing(&self) -> bool {
        let main = self.steps.workflow.main;
        let Some(ledger) = self.ledger.step(self.steps.name(main)) else { return false };
        self.pods[main].iter().any(|pod| ending::is_finishing(pod, ledger))
    }

    /// Reconciles one gang as if it were the job. All gangs share `job`, a copy without a status.
    fn decide(&self, gang: usize, job: &mut Job) -> Outcome {
        let seen = self.seen;
        job.ledger = self.ledger.step(self.steps.name(gang)).cloned();
        reconcile_gang(&Observation {
            job,
            plan: Some(&self.steps.plans[gang]),
            pods: &self.pods[gang],
            departed: &self.departed[gang],
            refusal: seen.refusal.filter(|refusal| refusal.step == Some(gang)),
            predecessor: None,
            ..*seen
        })
    }

    /// Takes over the outcome of a gang, except for what only the whole job may do.
    fn merge(&mut self, gang: usize, outcome: Outcome) {
        let name = self.steps.name(gang);
        let is_main = gang == self.steps.workflow.main;
        let before = self.ledger.step(name).and_then(final_state);

        self.outcome.actions.push(Action::EnterStep(gang));
        for (position, action) in outcome.actions.into_iter().enumerate() {
            match action {
                Action::Record(ledger) if position == 0 => self.ledger.set_step(name, *ledger),
                Action::Record(ledger) => self.late_ledgers.push((gang, *ledger)),
                Action::WriteStatus { status, .. } => {
                    let message = waiting_condition(&status).map(|it| it.message());
                    self.obstacle = self.obstacle.take().or(message.map(str::to_owned));
                }
                Action::Announce { condition: ConditionType::Restarting, .. } => {
                    self.events.push(action);
                }
                Action::Announce { condition: ConditionType::Running, .. } if is_main => {
                    self.events.push(action);
                }
                Action::Announce { .. } => {}
                Action::DeleteObject { path } if self.is_service_of_job(&path) => {}
                other => self.outcome.actions.push(other),
            }
        }

        // The next step may be listed before this one.
        if self.ledger.step(name).and_then(final_state) != before {
            self.outcome.wake_at(self.seen.now);
        }
        if let Some(at) = outcome.wake {
            self.outcome.wake_at(at);
        }
        self.outcome.claim = self.outcome.claim.take().or(outcome.claim);
    }

    /// Whether a path is that of a Service that all gangs share.
    fn is_service_of_job(&self, path: &String) -> bool {
        let paths = self.service_paths.get_or_init(|| {
            self.plan.services(Dependents::All).iter().map(Dependent::path).collect()
        });
        paths.contains(path)
    }

    /// Returns how the job has ended, if it has.
    fn end(&mut self, states: &[StepState]) -> Option<End> {
        let workflow = &self.steps.workflow;
        match workflow.outcome(states) {
            Some(steps::Outcome::Succeeded) => return Some(End::Succeeded),
            Some(steps::Outcome::Failed { step }) => {
                let gang = workflow.gangs.iter().find(|gang| gang.steps.contains(&step))?;
                return failure(gang.name(), self.ledger.step(gang.name())?);
            }
            None => {}
        }

        let limit = workflow.run_policy.active_deadline?;
        if !self.outcome.is_due(self.ledger.started?.plus(limit), self.seen.now) {
            return None;
        }
        let subject = self.seen.job.subject();
        let message = format!("{subject} has exceeded its active deadline of {limit}.");
        Some(End::Overdue { message })
    }

    /// Ends the job. The actions of its gangs no longer matter.
    fn finish(mut self, end: End, states: &[StepState]) -> Outcome {
        self.events.push(ending::announce(self.seen, &end));
        for gang in self.steps.indexes() {
            let is_skipped =
                states[gang] != StepState::Succeeded && self.steps.awaits_end_of_training(gang);
            if end == End::Succeeded && is_skipped {
                let message = format!(
                    "Step {} has not finished, because the runtime's successPolicy is met without \
                     it. Add it to targetReplicatedJobs, with the operator All.",
                    self.steps.name(gang)
                );
                self.events.push(Action::Warn { reason: "StepSkipped", message });
            }
        }

        let plans = self.steps.indexes().filter_map(|gang| self.steps.plan(gang));
        self.ledger.run.main_containers = plans.flat_map(Plan::main_containers).collect();
        self.ledger.enter(Phase::Ended { end, is_clean: false }, self.seen.now);

        let mut outcome = clean_up(self.seen, self.steps, &self.ledger);
        let record = Action::Record(Box::new(self.ledger));
        outcome.actions.splice(0..0, std::iter::once(record).chain(self.events));
        outcome
    }

    fn go_on(mut self, states: &[StepState]) -> Outcome {
        for gang in self.steps.indexes() {
            if matches!(states[gang], StepState::Active | StepState::Ready) {
                self.warn_about_running_container(gang);
            }
        }

        let mut actions = Vec::new();
        if self.seen.job.ledger.as_ref() != Some(&self.ledger) {
            actions.push(Action::Record(Box::new(self.ledger.clone())));
        }
        actions.append(&mut self.events);
        actions.append(&mut self.outcome.actions);
        actions.extend(self.status(states));

        if !self.late_ledgers.is_empty() {
            for (gang, ledger) in self.late_ledgers {
                self.ledger.set_step(self.steps.name(gang), ledger);
            }
            actions.push(Action::Record(Box::new(self.ledger)));
        }

        self.outcome.actions = actions;
        for warning in &self.plan.warnings {
            self.outcome.warn("SpecWarning", warning.clone());
        }

        let is_trained = states[self.steps.workflow.main] == StepState::Succeeded;
        for gang in self.steps.indexes() {
            let is_running = matches!(states[gang], StepState::Active | StepState::Ready);
            if is_trained && is_running && self.steps.is_awaited_companion(gang) {
                let message = format!(
                    "The training has succeeded, and the job waits for step {}. If that never \
                     ends, leave it out of successPolicy.targetReplicatedJobs in the runtime.",
                    self.steps.name(gang)
                );
                self.outcome.warn("WaitingForStep", message);
            }
        }
        self.outcome
    }

    /// Names a container that keeps a step from ending. A proxy cannot be told from slow work, so
    /// it is reported when it has outlived another container by the grace period.
    fn warn_about_running_container(&mut self, gang: usize) {
        let Some(plan) = self.steps.plan(gang).filter(|plan| plan.needs_all_containers) else {
            return;
        };
        for pod in self.pods[gang].iter().filter(|pod| !pod.is_over && !pod.is_terminating()) {
            let Some(rank) = plan.rank_of(pod) else { continue };
            let containers = items(&plan.templates[plan.role_of(rank).0]["spec"]["containers"]);
            let mut names = containers.filter_map(|container| container["name"].as_str());
            let Some(running) = names.find(|name| !pod.has_exited_with_zero(name)) else {
                continue;
            };

            let mut exits = pod.exits.iter();
            let finished = exits.find(|it| !it.is_init && pod.has_exited_with_zero(&it.container));
            if let Some(exit) = finished
                && self.outcome.is_due(pod.time_of(exit).plus(pod.grace), self.seen.now)
            {
                let message = format!(
                    "Step {} waits for container {running} of pod {}, whose container {} has \
                     succeeded. If it never ends, as a proxy, move it to initContainers, with \
                     restartPolicy: Always.",
                    self.steps.name(gang),
                    pod.name,
                    exit.container
                );
                return self.outcome.warn("WaitingForContainer", message);
            }
        }
    }

    /// The action that stores the status, unless it is unchanged.
    fn status(&self, states: &[StepState]) -> Option<Action> {
        let report = Report {
            job: self.seen.job,
            ledger: &self.ledger,
            roles: Vec::new(),
            is_suspended: self.is_suspended(),
            obstacle: self.obstacle.as_deref(),
            now: self.seen.now,
        };
        let activity = if self.is_suspended() { Activity::Suspended } else { Activity::Live };
        let mut status = report.render()?;
        status["jobsStatus"] = self.steps.jobs_status(states, activity);
        self.seen.job.status.replace_with(status)
    }
}

/// Returns the end of a job whose gang `name` has failed with this ledger.
fn failure(name: &str, ledger: &Ledger) -> Option<End> {
    let Phase::Ended { end, .. } = &ledger.phase else { return None };
    let of_step = |message: &str| format!("Step {name} has failed. {message}");
    match end {
        End::Succeeded => None,
        End::Failed { message, .. } => Some(End::Failed { message: of_step(message), rank: None }),
        End::Overdue { message } => Some(End::Overdue { message: of_step(message) }),
        End::Invalid { message } => Some(End::Invalid { message: of_step(message) }),
    }
}
