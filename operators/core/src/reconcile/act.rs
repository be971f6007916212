//! The actions that each phase calls for. They are the same whenever the job is in that phase, so a
//! crash loses none.

use muster_model::{Millis, Rank, Verdict};

use super::{Reconciler, node_fault};
use crate::action::{Action, Grace, Predecessor};
use crate::dependents::Dependents;
use crate::ending;
use crate::gang::Gang;
use crate::ledger::{End, Phase, Stop};
use crate::nodes::OUT_OF_SERVICE;
use crate::pod::{Hindrance, Pod};
use crate::status::Report;

/// How often a predecessor is read. It is not watched, because it exists only after a take-over.
const PREDECESSOR_INTERVAL: Millis = Millis(3_000);

impl<'a> Reconciler<'a> {
    pub(super) fn act(&mut self) {
        let gang = self.gang();
        let obstacle = match self.ledger.phase.clone() {
            Phase::Ended { end, .. } => {
                if matches!(end, End::Overdue { .. }) {
                    self.delete_predecessor();
                }
                return ending::clean_up(self.seen, &self.ledger, &mut self.outcome);
            }
            Phase::Following => return self.follow(),
            Phase::Waiting { .. } => {
                self.outcome.delete(self.seen.pods, |_| Grace::Whole);
                if self.is_suspended() && self.ledger.generation.0 > 0 {
                    let group = self.plan.pod_group();
                    self.outcome
                        .actions
                        .extend(group.map(|group| Action::DeleteObject { path: group.path() }));
                }
                None
            }
            Phase::Creating | Phase::Launching | Phase::Running => self.start(&gang),
            Phase::Stopping(stop) => self.stop(&stop),
        };

        let report = Report {
            job: self.seen.job,
            ledger: &self.ledger,
            roles: gang.role_counts(self.seen.job),
            is_suspended: self.is_suspended(),
            obstacle: obstacle.as_deref(),
            now: self.seen.now,
        };

        let write = report.write();
        self.outcome.actions.extend(write);
        for warning in &self.plan.warnings {
            self.outcome.warn("SpecWarning", warning.clone());
        }
    }

    fn follow(&mut self) {
        // Without running pods, nothing is lost by running the job here from now on.
        if self.is_suspended() || self.seen.predecessor == Some(&Predecessor::Suspended) {
            self.delete_predecessor();
        }
        self.outcome.wake_at(self.seen.now.plus(PREDECESSOR_INTERVAL));
    }

    fn delete_predecessor(&mut self) {
        if self.seen.predecessor.is_some_and(|predecessor| *predecessor != Predecessor::Deleting) {
            let path = self.seen.job.predecessor_path();
            self.outcome.actions.extend(path.map(|path| Action::DeleteObject { path }));
        }
    }

    /// Creates, replaces and releases pods. Returns what keeps them from starting.
    fn start(&mut self, gang: &Gang<'a>) -> Option<String> {
        let plan = self.plan;
        let is_creating = self.ledger.phase == Phase::Creating;
        let are_workers_ready = self.ledger.phase == Phase::Launching
            && gang.count(|pod| pod.is_ready) + 1 >= plan.gang.size();
        let wanted: Vec<Rank> = gang
            .missing()
            .filter(|rank| are_workers_ready || !self.is_created_later(*rank))
            .collect();

        self.outcome.claim = self.claim(gang);
        if !gang.strays.is_empty() {
            self.outcome.delete(gang.strays.iter().copied(), |pod| plan.short_grace(pod));
            return self.held_by_node();
        }

        self.discard_failed_pods(gang);
        let mut obstacle = None;
        if is_creating && wanted.is_empty() && self.awaits_turn() {
            obstacle = Some("The gang waits for its turn behind other gangs.".to_owned());
        }
        if !is_creating {
            // The launcher is released only once the ledger says that it exists.
            let gated: Vec<_> = gang
                .unfinished()
                .filter(|(rank, _)| !self.is_created_later(*rank))
                .filter_map(|(_, pod)| pod.filter(|pod| pod.is_gated))
                .map(|pod| Action::ReleasePod(pod.clone()))
                .collect();
            let refusal = if gated.is_empty() { None } else { self.report_refusal() };
            self.outcome.actions.extend(gated);
            self.warn_about_other_containers(gang);
            obstacle = refusal.or(self.warn_about_hindrance(gang));
            if gang.pods().any(|pod| pod.is_terminating()) {
                obstacle = self.held_by_node().or(obstacle);
            }
        }

        let vacant = wanted.into_iter().filter(|rank| gang.is_vacant(*rank));
        let mut creations: Vec<Action> = vacant.map(Action::CreatePod).collect();
        if creations.is_empty() {
            return obstacle;
        }

        let dependents = if plan.has_late_subdomain() && creations.len() > 1 {
            // The gang is released once it is complete, so one pod waits for the Service.
            creations.pop();
            Dependents::WithoutSubdomain
        } else {
            Dependents::All
        };
        self.outcome.actions.push(Action::CreateDependents(dependents));
        self.outcome.actions.extend(creations);
        self.report_refusal().or(obstacle)
    }

    fn report_refusal(&mut self) -> Option<String> {
        let message = self.refusal()?.message.clone();
        self.outcome.warn("FailedCreatePod", message.clone());
        Some(message)
    }

    /// Returns the warning if it is that a pod has no node.
    fn warn_about_hindrance(&mut self, gang: &Gang<'a>) -> Option<String> {
        let (pod, hindrance) =
            gang.pods().find_map(|pod| Some((pod, pod.hindrance.as_deref()?)))?;
        let (reason, cause) = match hindrance {
            Hindrance::Unschedulable { message } => ("Unschedulable", message),
            Hindrance::ContainerWaits { message } => ("ContainerWaiting", message),
        };
        let message = format!("Pod {} does not start. {cause}", pod.name);
        self.outcome.warn(reason, message.clone());
        pod.is_unschedulable().then_some(message)
    }

    /// Deletes the pods. Returns what keeps them from going away.
    fn stop(&mut self, stop: &Stop) -> Option<String> {
        let plan = self.plan;
        let (keeps_logs, may_save) = match stop {
            Stop::Failed(blame) => {
                (self.inquiry().judge(blame).verdict == Verdict::Fail, blame.may_save)
            }
            Stop::Suspended | Stop::Resized => (false, true),
            Stop::Requeued { .. } => (false, false),
        };
        let (kept, pods): (Vec<_>, Vec<_>) =
            self.seen.pods.iter().partition(|pod| keeps_logs && (pod.is_over || pod.is_retrying()));
        for pod in kept {
            self.outcome.stop(pod);
        }

        let grace = |pod: &Pod| if may_save { Grace::Whole } else { plan.short_grace(pod) };
        self.outcome.delete(pods, grace);
        self.held_by_node()
    }

    /// Says which node keeps a deleted pod from going away, and what to do about it.
    fn held_by_node(&mut self) -> Option<String> {
        let seen = self.seen;
        let pod = seen.pods.iter().find(|pod| {
            !pod.is_over && node_fault(seen, pod).is_some_and(|fault| !fault.is_off())
        })?;
        let node = pod.node.as_deref()?;
        let message = format!(
            "Pod {} may still run on node {node}, which is not ready, so its rank does not start \
             again yet. If the node is off, delete it or run `kubectl taint node {node} \
             {OUT_OF_SERVICE}=nodeshutdown:NoExecute`.",
            pod.name
        );
        self.outcome.warn("NodeUnreachable", message.clone());
        Some(message)
    }
}
