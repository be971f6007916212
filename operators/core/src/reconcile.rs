//! The life of a gang: first the transitions of its ledger, then the actions that the resulting
//! phase calls for.

mod act;
mod placing;
mod retry;

use muster_model::{ConditionType, Millis, Rank, RestartLimits, Timestamp, Verdict};

use crate::action::{Action, Grace, Observation, Outcome, Predecessor, Refusal, RefusalKind};
use crate::blame::{Inquiry, first_cause};
use crate::ending;
use crate::gang::{Gang, is_current};
use crate::ledger::{Blame, End, Ledger, Phase, Run, Scope, Stop};
use crate::nodes::NodeFault;
use crate::plan::Plan;
use crate::pod::{Pod, PodPhase};

/// How long a job that is about to fail waits for its ranks to stop, since one of them may turn out
/// to be the cause.
const MAX_VERDICT_DELAY: Millis = Millis(10_000);

/// Decides what to do about a job that is one gang, or about one gang of a job with steps.
pub(crate) fn reconcile(seen: &Observation<'_>) -> Outcome {
    let mut outcome = Outcome::default();
    let job = seen.job;
    if !job.is_managed() {
        return outcome;
    }
    let ended = job.ledger.as_ref().filter(|ledger| matches!(ledger.phase, Phase::Ended { .. }));
    match (ended, seen.plan) {
        (Some(ledger), _) => ending::clean_up(seen, ledger, &mut outcome),
        // The job has ended under upstream's operator.
        (None, _) if job.has_final_condition() => {}
        (None, Some(Ok(plan))) => outcome = Reconciler::new(seen, plan).run(),
        (None, Some(Err(invalid))) => ending::reject(seen, invalid, &mut outcome),
        (None, None) => {}
    }
    if outcome.actions == [Action::ListPods] {
        return outcome;
    }
    for pod in seen.pods.iter().filter(|pod| pod.is_terminating()) {
        if node_fault(seen, pod).is_some_and(NodeFault::is_off) {
            outcome.actions.push(Action::DeletePod { pod: pod.clone(), grace: Grace::Force });
        }
    }
    if job.has_final_condition() {
        ending::expire(seen, &mut outcome);
    }
    outcome
}

fn node_fault(seen: &Observation<'_>, pod: &Pod) -> Option<NodeFault> {
    seen.nodes.get(pod.node.as_ref()?).copied()
}

/// The result of looking for a transition.
enum Next {
    Stay,
    Enter(Phase),
    /// It depends on a pod that is absent from a cache.
    Unknown,
}

struct Reconciler<'a> {
    seen: &'a Observation<'a>,
    plan: &'a Plan,
    ledger: Ledger,
    outcome: Outcome,
    /// The events of the transitions. They are emitted only after the ledger is stored.
    events: Vec<Action>,
}

impl<'a> Reconciler<'a> {
    fn new(seen: &'a Observation<'a>, plan: &'a Plan) -> Self {
        let job = seen.job;
        let ledger = job.ledger.clone().unwrap_or_else(|| Ledger {
            started: job.status.started,
            may_have_predecessor: seen.predecessor.is_some(),
            ..Ledger::new(job.uid.clone(), seen.now)
        });
        Self { seen, plan, ledger, outcome: Outcome::default(), events: Vec::new() }
    }

    fn run(mut self) -> Outcome {
        if self.seen.job.ledger.is_none() {
            self.announce(ConditionType::Created, true, "was accepted");
        }
        self.adopt();
        self.update_start();
        loop {
            match self.next() {
                Next::Stay => break,
                Next::Enter(phase) => self.ledger.enter(phase, self.seen.now),
                Next::Unknown => {
                    return Outcome { actions: vec![Action::ListPods], ..Outcome::default() };
                }
            }
        }
        if self.seen.job.ledger.as_ref() != Some(&self.ledger) {
            self.outcome.actions.push(Action::Record(Box::new(self.ledger.clone())));
        }
        self.outcome.actions.append(&mut self.events);
        self.act();
        self.outcome
    }

    /// Takes over pods that the ledger does not know: those of upstream's operator, or those of a
    /// ledger that was lost.
    fn adopt(&mut self) {
        let seen = self.seen;
        let now = self.seen.now;
        let is_new = seen.job.ledger.is_none();
        if is_new && seen.predecessor.is_some() {
            self.begin(true);
            return self.ledger.enter(Phase::Following, now);
        }
        let is_waiting = matches!(self.ledger.phase, Phase::Waiting { .. });
        let is_unknown = |pod: &Pod| match pod.generation {
            _ if is_new => true,
            Some(generation) => generation > self.ledger.generation,
            None => is_waiting && !pod.is_terminating() && pod.created > self.ledger.since,
        };
        if seen.pods.iter().any(|pod| is_unknown(pod)) {
            let newest = seen.pods.iter().filter_map(|pod| pod.generation).max();
            self.ledger.generation = self.ledger.generation.max(newest.unwrap_or_default());
            self.begin(true);
            self.ledger.enter(Phase::Creating, now);
        }
    }

    fn begin(&mut self, is_adopted: bool) {
        let key = if self.plan.has_sidecar {
            format!("{:032x}", self.seen.random)
        } else {
            String::new()
        };
        self.ledger.run = Run {
            began: self.seen.now,
            is_adopted,
            sizes: self.plan.sizes(),
            key,
            watches_all_containers: !is_adopted,
            ..Run::default()
        };
    }

    fn is_suspended(&self) -> bool {
        self.plan.gang.run_policy.suspend
    }

    fn update_start(&mut self) {
        let is_new = self.seen.job.ledger.is_none();
        match (self.is_suspended(), self.ledger.started) {
            (true, started) if started.is_some() || is_new => {
                self.ledger.started = None;
                self.announce(ConditionType::Suspended, true, "is suspended");
            }
            (false, None) => {
                self.ledger.started = Some(self.seen.now);
                if !is_new {
                    self.announce(ConditionType::Suspended, false, "is resumed");
                }
            }
            _ => {}
        }
        if self.is_suspended() {
            self.ledger.restart_message = None;
        }
    }

    fn announce(&mut self, condition: ConditionType, holds: bool, predicate: &str) {
        let message = format!("{} {predicate}.", self.seen.job.subject());
        self.events.push(Action::Announce { condition, holds, message });
    }

    fn gang(&self) -> Gang<'a> {
        Gang::new(self.plan, &self.ledger, self.seen.pods)
    }

    fn inquiry(&self) -> Inquiry<'_> {
        Inquiry { plan: self.plan, ledger: &self.ledger }
    }

    fn is_due(&mut self, at: Timestamp) -> bool {
        self.outcome.is_due(at, self.seen.now)
    }

    /// A random time of up to half of `timeout`.
    fn jitter(&self, timeout: Millis) -> Millis {
        Millis((self.seen.random >> 64) as u64 % (timeout.0 / 2 + 1))
    }

    fn end(&mut self, end: End) -> Next {
        self.events.push(ending::announce(self.seen, &end));
        self.ledger.restart_message = None;
        // Adopted pods, such as those of upstream's operator, were made to run to their end.
        if self.ledger.run.watches_all_containers {
            self.ledger.run.main_containers = self.plan.main_containers().collect();
        }
        Next::Enter(Phase::Ended { end, is_clean: false })
    }

    fn next(&mut self) -> Next {
        let next = match self.ledger.phase.clone() {
            Phase::Ended { .. } => return Next::Stay,
            Phase::Waiting { until } => self.after_waiting(until),
            Phase::Creating | Phase::Launching | Phase::Running => self.while_live(),
            Phase::Stopping(stop) => self.while_stopping(stop),
            Phase::Following => self.while_following(),
        };
        let limit = self.plan.gang.run_policy.active_deadline;
        if let (Next::Stay, Some(started), Some(limit)) = (&next, self.ledger.started, limit)
            && self.is_due(started.plus(limit))
        {
            let message =
                format!("{} has exceeded its active deadline of {limit}.", self.seen.job.subject());
            return self.end(End::Overdue { message });
        }
        next
    }

    fn after_waiting(&mut self, until: Timestamp) -> Next {
        if self.is_suspended() || !self.is_due(until) {
            return Next::Stay;
        }
        self.ledger.generation = self.ledger.generation.next();
        self.begin(false);
        Next::Enter(Phase::Creating)
    }

    fn while_following(&mut self) -> Next {
        match self.seen.predecessor {
            Some(Predecessor::Succeeded) => self.end(End::Succeeded),
            Some(Predecessor::Failed { message }) => {
                let message = format!("{} has failed: {message}", self.seen.job.subject());
                self.end(End::Failed { message, rank: None })
            }
            Some(_) => Next::Stay,
            None => {
                self.ledger.may_have_predecessor = false;
                Next::Enter(Phase::Stopping(Stop::Requeued { delay: Millis(0) }))
            }
        }
    }

    fn while_live(&mut self) -> Next {
        let is_resized = self.ledger.run.sizes != self.plan.sizes();
        if is_resized && !self.is_suspended() {
            let message = format!("The gang restarts with {} replicas.", self.plan.gang.size());
            self.events.push(Action::Warn { reason: "Resized", message: message.clone() });
            self.ledger.restart_message = Some(message);
            return Next::Enter(Phase::Stopping(Stop::Resized));
        }

        let gang = self.gang();
        if !is_resized {
            if let Some(blame) = self.interruption(&gang) {
                return Next::Enter(Phase::Stopping(Stop::Failed(blame)));
            }
            if let Some(blame) = self.unseen_interruption(&gang) {
                if !self.seen.pods_are_current {
                    return Next::Unknown;
                }
                return Next::Enter(Phase::Stopping(Stop::Failed(blame)));
            }
            self.ledger.run.succeeded = gang.succeeded.stored();
            if gang.has_succeeded() {
                return self.end(End::Succeeded);
            }
        }

        if self.is_suspended() {
            return Next::Enter(Phase::Stopping(Stop::Suspended));
        }
        if self.may_be_succeeding(&gang) {
            return Next::Stay;
        }

        let (of_ranks, mut failures): (Vec<_>, Vec<_>) =
            self.own_failures(&gang).into_iter().partition(|blame| blame.scope == Scope::Rank);
        failures.extend(self.losses(&gang));
        let is_creating = self.ledger.phase == Phase::Creating;
        let is_lost = |rank: &Rank| !self.is_created_later(*rank) && !self.is_alone(*rank);
        if !is_creating && let Some(rank) = gang.missing().find(is_lost) {
            if !self.seen.pods_are_current {
                return Next::Unknown;
            }
            failures.push(self.inquiry().loss(rank, "was deleted"));
        }

        if let Some(blame) = first_cause(failures) {
            return Next::Enter(Phase::Stopping(Stop::Failed(blame)));
        }
        let next = self.retry(&gang, of_ranks);
        if !matches!(next, Next::Stay) {
            return next;
        }
        if is_creating {
            return self.while_creating(&gang);
        }

        self.while_released(&gang)
    }

    /// The disruption that came before the deciding ranks exited with 0. Ranks often save and stop
    /// together when one of them is told to, which is no success.
    fn interruption(&self, gang: &Gang<'a>) -> Option<Blame> {
        if !gang.has_succeeded() {
            return None;
        }

        let finished = gang.finished();
        let inquiry = self.inquiry();
        gang.unfinished().find_map(|(rank, pod)| {
            let pod = pod.filter(|pod| pod.node.is_some() && !self.is_alone(rank))?;
            Some(inquiry.stop_notice(rank, pod)).filter(|blame| blame.may_explain_exit(finished))
        })
    }

    /// The loss of a pod that is gone when the deciding ranks are first seen to have exited with 0,
    /// as after a drain that also evicted the operator. It may have come at any time.
    fn unseen_interruption(&self, gang: &Gang<'a>) -> Option<Blame> {
        if self.ledger.phase != Phase::Running || !gang.has_succeeded() {
            return None;
        }

        let rank = gang.missing().find(|rank| !self.is_alone(*rank))?;
        Some(Blame { at: Some(Timestamp(0)), ..self.inquiry().loss(rank, "was deleted") })
    }

    /// Whether a deciding rank has exited with 0, and its kubelet has yet to report the pod's
    /// phase. Other ranks often fail when it leaves, which must not restart a finished job.
    fn may_be_succeeding(&self, gang: &Gang<'a>) -> bool {
        let role = self.plan.gang.success.role();
        let main = self.plan.main_container(role);
        gang.unfinished().any(|(rank, pod)| {
            pod.is_some_and(|pod| {
                pod.is_over
                    && pod.phase == PodPhase::Running
                    && pod.has_exited_with_zero(main)
                    && !pod.is_terminating()
                    && node_fault(self.seen, pod).is_none()
                    && self.plan.role_of(rank) == role
            })
        })
    }

    /// Whether a rank is a launcher that does not have to exist yet.
    fn is_created_later(&self, rank: Rank) -> bool {
        if !self.plan.is_launcher(rank) {
            return false;
        }
        match self.ledger.phase {
            Phase::Creating => !self.plan.groups_launcher(),
            Phase::Running => false,
            _ => true,
        }
    }

    /// The refusal that concerns the current generation.
    fn refusal(&self) -> Option<&'a Refusal> {
        self.seen.refusal.filter(|refusal| refusal.generation == self.ledger.generation)
    }

    /// Only the first generation fails for an invalid pod. Later the cause is a new admission
    /// policy, which may be lifted.
    fn invalid_pod(&self) -> Option<End> {
        let refusal = self.refusal().filter(|refusal| refusal.kind == RefusalKind::Invalid)?;
        (self.ledger.generation.0 == 1).then(|| End::Invalid { message: refusal.message.clone() })
    }

    fn while_creating(&mut self, gang: &Gang<'a>) -> Next {
        if gang.missing().any(|rank| !self.is_created_later(rank)) {
            return self.while_incomplete(gang);
        }
        let is_gated = gang.pods().any(|pod| pod.is_gated);
        if is_gated && (self.awaits_turn() || !gang.strays.is_empty()) {
            return Next::Stay;
        }
        Next::Enter(if self.plan.has_late_launcher() { Phase::Launching } else { Phase::Running })
    }

    fn while_incomplete(&mut self, gang: &Gang<'a>) -> Next {
        // An adopted gang is completed only while upstream's operator was still creating it, and
        // only if the new pods expect no sidecar and no DNS names that the others lack.
        let has_run = self.seen.job.status.conditions.holds(ConditionType::Running);
        let can_join = !has_run && !self.plan.has_sidecar && !self.plan.has_subdomain();
        let is_obstacle = |pod: &Pod| match pod.generation {
            Some(_) => !pod.is_gated || self.plan.has_sidecar,
            None => !can_join,
        };
        if self.ledger.run.is_adopted && gang.pods().any(|pod| is_obstacle(pod)) {
            return Next::Enter(Phase::Stopping(Stop::Requeued { delay: Millis(0) }));
        }
        if let Some(end) = self.invalid_pod() {
            return self.end(end);
        }
        if self.refusal().is_none_or(|refusal| refusal.kind == RefusalKind::Unavailable) {
            return Next::Stay;
        }
        // Two gangs that each hold half of a quota would wait for each other. They return at
        // different times.
        let timeout = self.plan.settings.placement_timeout;
        let holds_quota = gang.pods().next().is_some() && gang.pods().all(|pod| pod.is_gated);
        if holds_quota && self.is_due(self.ledger.since.plus(timeout)) {
            let delay = self.jitter(timeout);
            return Next::Enter(Phase::Stopping(Stop::Requeued { delay }));
        }
        Next::Stay
    }

    fn while_released(&mut self, gang: &Gang<'a>) -> Next {
        if self.ledger.phase == Phase::Launching {
            if gang.missing().next().is_none() && !self.has_failed_launcher(gang) {
                return Next::Enter(Phase::Running);
            }
            if let Some(end) = self.invalid_pod() {
                return self.end(end);
            }
        }

        let next = self.give_way(gang);
        if !matches!(next, Next::Stay) {
            return next;
        }

        let is_running = self.ledger.phase == Phase::Running
            && gang.count(|pod| pod.phase == PodPhase::Running) >= *self.plan.gang.sizes().start();
        if is_running && self.ledger.run.opened.is_none() {
            self.ledger.run.opened = Some(self.seen.now);
            self.ledger.restart_message = None;
            self.ledger.has_yielded = false;
            self.ledger.yields = 0;
            self.announce(ConditionType::Running, true, "is running");
        }

        Next::Stay
    }

    /// The failures of the ranks' programs, in the order in which they happened.
    fn own_failures(&self, gang: &Gang<'a>) -> Vec<Blame> {
        let departed = self.seen.departed.iter().filter(|pod| is_current(pod, &self.ledger));
        let mut pods: Vec<_> =
            gang.pods().chain(departed).filter(|pod| pod.has_failed_container()).collect();
        pods.sort_by_key(|pod| pod.exits.iter().filter_map(|exit| exit.at).max());
        let inquiry = self.inquiry();
        pods.into_iter()
            .filter_map(|pod| inquiry.own_failure(self.plan.rank_of(pod)?, pod))
            .collect()
    }

    /// The first rank that the others need and that was stopped from outside, or whose node is
    /// lost.
    fn losses(&mut self, gang: &Gang<'a>) -> Option<Blame> {
        for (rank, pod) in gang.unfinished() {
            let Some(pod) = pod.filter(|pod| !pod.is_gated) else { continue };
            if self.is_alone(rank) || self.is_failed_launcher(rank, pod) {
                continue;
            }
            if let Some(blame) = self.node_loss(rank, pod) {
                return Some(blame);
            }
            let inquiry = self.inquiry();
            if let Some(blame) = inquiry.disruption(rank, pod)
                && inquiry.own_failure(rank, pod).is_none()
            {
                return Some(blame);
            }
        }
        None
    }

    fn node_loss(&mut self, rank: Rank, pod: &Pod) -> Option<Blame> {
        let node = pod.node.as_deref()?;
        self.is_node_lost(pod)
            .then(|| self.inquiry().loss(rank, &format!("was lost with its node {node}")))
    }

    /// A disruption that has become known while the gang is being stopped. The peers of a rank
    /// notice its loss before Kubernetes reports it.
    fn late_disruption(&mut self, gang: &Gang<'a>) -> Option<Blame> {
        let departed = self.seen.departed.iter().filter(|pod| is_current(pod, &self.ledger));
        let pods: Vec<_> = gang.pods().chain(departed).collect();
        for pod in pods {
            let Some(rank) = self.plan.rank_of(pod) else { continue };
            if pod.disrupted.is_some() {
                return Some(self.inquiry().stop_notice(rank, pod));
            }
            if !pod.is_over
                && let Some(blame) = self.node_loss(rank, pod)
            {
                return Some(blame);
            }
        }
        None
    }

    fn is_node_lost(&mut self, pod: &Pod) -> bool {
        match node_fault(self.seen, pod) {
            Some(NodeFault::NotReady { since }) => {
                self.is_due(since.plus(self.plan.settings.node_timeout))
            }
            fault => fault.is_some(),
        }
    }

    fn while_stopping(&mut self, stop: Stop) -> Next {
        let is_empty = self.seen.pods.is_empty();
        let delay = match stop {
            Stop::Failed(blame) => return self.while_failing(blame),
            Stop::Requeued { delay } => delay,
            Stop::Suspended | Stop::Resized => Millis(0),
        };
        match (is_empty, self.seen.pods_are_current) {
            (false, _) => Next::Stay,
            (true, false) => Next::Unknown,
            (true, true) => self.wait(delay),
        }
    }

    fn while_failing(&mut self, earlier: Blame) -> Next {
        let gang = self.gang();
        let is_resized = self.ledger.run.sizes != self.plan.sizes();
        // The deciding ranks may have finished before they were deleted. Another rank's failure
        // does not undo that.
        if !is_resized && gang.has_succeeded() && !earlier.may_explain_exit(gang.finished()) {
            self.ledger.run.succeeded = gang.succeeded.stored();
            return self.end(End::Succeeded);
        }

        // Kubelets report in any order, so the cause may become known after its victims.
        let failures = std::iter::once(earlier.clone()).chain(self.own_failures(&gang));
        let mut blame = first_cause(failures).unwrap_or(earlier);
        if !blame.is_eviction
            && let Some(disruption) = self.late_disruption(&gang)
        {
            blame = disruption;
        }
        let judgement = self.inquiry().judge(&blame);
        let rank = Some(blame.failure.rank);
        let is_eviction = blame.is_eviction;
        self.ledger.phase = Phase::Stopping(Stop::Failed(blame));

        if judgement.verdict == Verdict::Fail {
            let have_stopped = self.seen.pods.iter().all(|pod| pod.is_over);
            if have_stopped || self.is_due(self.ledger.since.plus(MAX_VERDICT_DELAY)) {
                return self.end(End::Failed { message: judgement.message, rank });
            }
            return Next::Stay;
        }

        self.ledger.restart_message = (!self.is_suspended()).then(|| judgement.message.clone());
        if !self.seen.pods.is_empty() {
            return Next::Stay;
        }
        if !self.seen.pods_are_current {
            return Next::Unknown;
        }

        self.ledger.restarts += 1;
        self.ledger.evictions = self.ledger.evictions.saturating_add(is_eviction.into());
        self.ledger.streaks = judgement.streaks;
        self.ledger.last_failure = Some(judgement.last);

        let condition = ConditionType::Restarting;
        let message = judgement.message;
        self.events.push(Action::Announce { condition, holds: true, message });
        self.wait(RestartLimits::default().backoff(judgement.streaks.any))
    }

    fn wait(&mut self, delay: Millis) -> Next {
        self.ledger.run = Run { began: self.seen.now, ..Run::default() };
        Next::Enter(Phase::Waiting { until: self.seen.now.plus(delay) })
    }
}
