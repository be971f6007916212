//! Restarts of one rank while its generation goes on. The kubelet restarts the container where it
//! may, and otherwise the pod is replaced.

use muster_model::{ConditionType, Rank, RestartLimits, Verdict};

use super::{Next, Reconciler, node_fault};
use crate::action::Action;
use crate::blame::LAUNCHER_LIMITS;
use crate::gang::Gang;
use crate::ledger::{Blame, Phase, RankSet, Scope, Stop};
use crate::pod::{Pod, PodPhase};
use crate::recovery::Recovery;

impl<'a> Reconciler<'a> {
    pub(super) fn is_alone(&self, rank: Rank) -> bool {
        self.plan.recovery(rank) == Recovery::Alone
    }

    /// Counts the failures of ranks that restart alone, and notes the pods that are to be replaced.
    pub(super) fn retry(&mut self, gang: &Gang<'a>, mut failures: Vec<Blame>) -> Next {
        failures.extend(self.rejections(gang));
        let lacks_a_peer = !failures.is_empty() && self.lacks_a_peer(gang);
        for mut blame in failures {
            // The ranks that lose a peer often fail, which is part of the disruption.
            if lacks_a_peer && blame.policy.verdict(&blame.failure.status) == Verdict::Restart {
                blame.is_eviction = true;
            }
            let judgement = self.inquiry().judge(&blame);
            if judgement.verdict == Verdict::Fail {
                return Next::Enter(Phase::Stopping(Stop::Failed(blame)));
            }

            let rank = blame.failure.rank;
            let at = blame.at.unwrap_or(self.seen.now);
            if !self.ledger.run.can_count(rank) {
                let blame = Blame { scope: Scope::Gang, ..blame };
                return Next::Enter(Phase::Stopping(Stop::Failed(blame)));
            }
            if self.ledger.run.has_counted(rank, at) {
                continue;
            }

            self.ledger.run.counted.insert(rank.0, at);
            self.ledger.run.retries = judgement.retries;
            self.ledger.restarts += 1;
            self.ledger.evictions = self.ledger.evictions.saturating_add(blame.is_eviction.into());
            if self.plan.recovery(rank) == Recovery::InPod && !blame.is_eviction {
                self.ledger.streaks = judgement.streaks;
                self.ledger.last_failure = Some(judgement.last);
            }

            let condition = ConditionType::Restarting;
            let message = judgement.message;
            self.events.push(Action::Announce { condition, holds: true, message });
        }

        if self.ledger.phase == Phase::Running && self.has_failed_launcher(gang) {
            return Next::Enter(Phase::Launching);
        }
        self.note_vacancies(gang)
    }

    /// Whether a pod of a running gang has been disrupted, and its replacement has no node yet.
    fn lacks_a_peer(&self, gang: &Gang<'a>) -> bool {
        let is_absent = |pod: &Pod| {
            pod.node.is_none()
                || pod.is_terminating()
                || pod.disrupted.is_some()
                || node_fault(self.seen, pod).is_some()
        };
        let Some(opened) = self.ledger.run.opened else { return false };
        gang.unfinished().any(|(rank, pod)| {
            // An elastic job may have begun without some pods, which is no disruption.
            let has_never_run = pod.is_some_and(|pod| pod.node.is_none() && pod.created < opened);
            self.is_alone(rank) && !has_never_run && pod.is_none_or(|pod| is_absent(pod))
        })
    }

    /// The pods that a kubelet has refused, or has ended for exceeding a limit.
    fn rejections(&self, gang: &Gang<'a>) -> Vec<Blame> {
        let inquiry = self.inquiry();
        let mut failures = Vec::new();
        for (rank, pod) in gang.unfinished() {
            let Some(pod) = pod.filter(|pod| pod.phase == PodPhase::Failed) else { continue };
            if !self.is_alone(rank)
                || inquiry.has_counted_end(rank, pod)
                || inquiry.own_failure(rank, pod).is_some()
            {
                continue;
            }

            let blame = inquiry.stop_notice(rank, pod);
            let at = pod.exits.iter().map(|exit| pod.time_of(exit)).max().unwrap_or(pod.created);
            if !blame.is_eviction && !self.ledger.run.has_counted(rank, at) {
                failures.push(Blame { at: Some(at), scope: Scope::Rank, ..blame });
            }
        }
        failures
    }

    /// Whether this is a launcher that is about to be replaced.
    pub(super) fn is_failed_launcher(&self, rank: Rank, pod: &Pod) -> bool {
        self.plan.recovery(rank) == Recovery::Launcher && self.inquiry().has_counted_end(rank, pod)
    }

    pub(super) fn has_failed_launcher(&self, gang: &Gang<'a>) -> bool {
        let first = gang.unfinished().next();
        first.is_some_and(|(rank, pod)| pod.is_some_and(|pod| self.is_failed_launcher(rank, pod)))
    }

    /// The ledger changes before a replacement is created, and again before it is released, so an
    /// operator with an outdated job can do neither.
    fn note_vacancies(&mut self, gang: &Gang<'a>) -> Next {
        if self.ledger.phase == Phase::Creating {
            return Next::Stay;
        }

        let vacant: Vec<Rank> = gang
            .missing()
            .filter(|rank| self.is_alone(*rank) && !self.is_created_later(*rank))
            .collect();
        for rank in vacant.iter().filter(|rank| !self.ledger.run.vacant.contains(**rank)) {
            if !self.seen.pods_are_current {
                return Next::Unknown;
            }
            let name = self.plan.pod_name(*rank);
            let message = format!("Pod {name} (rank {rank}) is replaced; the other pods go on.");
            self.events.push(Action::Warn { reason: "PodReplaced", message });
        }

        self.ledger.run.vacant = RankSet::of_sorted(vacant.into_iter()).stored();
        Next::Stay
    }

    /// Deletes the pods that are replaced alone. A failed one stays until its next try is due, so
    /// that its log can be read.
    pub(super) fn discard_failed_pods(&mut self, gang: &Gang<'a>) {
        let plan = self.plan;
        for (rank, pod) in gang.unfinished() {
            let Some(pod) = pod else { continue };
            if !matches!(plan.recovery(rank), Recovery::Alone | Recovery::Launcher) {
                continue;
            }

            let has_failed = self.inquiry().has_counted_end(rank, pod)
                || (self.is_alone(rank) && pod.phase == PodPhase::Failed);
            let is_due = match self.ledger.run.counted.get(&rank.0) {
                Some(&at) if has_failed => {
                    let limits = if plan.is_launcher(rank) {
                        LAUNCHER_LIMITS
                    } else {
                        RestartLimits::default()
                    };
                    self.is_due(at.plus(limits.backoff(self.ledger.run.retries)))
                }
                _ => has_failed,
            };
            if is_due || (self.is_alone(rank) && self.is_node_lost(pod)) {
                self.outcome.delete([pod], |pod| plan.short_grace(pod));
            }
        }
    }

    /// Reports the first failed container beside a program. It does not end its rank.
    pub(super) fn warn_about_other_containers(&mut self, gang: &Gang<'a>) {
        for (rank, pod) in gang.unfinished() {
            let Some(pod) = pod.filter(|pod| !pod.is_terminating()) else { continue };
            let role = self.plan.role_of(rank);
            let mut others = pod
                .exits
                .iter()
                .filter(|exit| !exit.is_init && !self.plan.is_program(role, &exit.container));
            if let Some(exit) = others.find(|exit| !exit.status.is_success()) {
                return self.outcome.warn("ContainerFailed", pod.describe_failure(exit));
            }
        }
    }
}
