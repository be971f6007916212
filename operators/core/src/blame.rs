//! Finds the failed ranks of a generation, and decides between a restart and the end of the job by
//! the rules that the coordinator uses.

use muster_model::{
    Cause, ExitStatus, Failure, JobOrigin, Millis, Rank, RestartHistory, RestartLimits,
    RestartPolicy, Streaks, Verdict, repeats_at_startup,
};

use crate::ledger::{Blame, LastFailure, Ledger, Phase, Scope};
use crate::plan::Plan;
use crate::pod::{ContainerExit, ContainerRestart, Pod, PodPhase};
use crate::recovery::Recovery;

/// A launcher that fails within this time may not have reached its workers. After a longer run,
/// ranks may be left on them, which must not meet those of the next launcher.
const LAUNCH_WINDOW: Millis = Millis(60_000);

/// The limits for a launcher that is retried alone. They are those of the batch Job in which
/// upstream runs it, and give the workers five minutes.
pub(crate) const LAUNCHER_LIMITS: RestartLimits = RestartLimits {
    program_restarts: 6,
    stable_after: Millis(600_000),
    backoff_base: Millis(10_000),
    backoff_cap: Millis(300_000),
};

const SIGTERM: ExitStatus = ExitStatus::Signal(15);

/// Builds the [`Blame`] for ranks of one generation.
pub(crate) struct Inquiry<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) ledger: &'a Ledger,
}

impl Inquiry<'_> {
    /// The failure of a rank's program, unless it has been counted or came only after the pod was
    /// asked to stop.
    pub(crate) fn own_failure(&self, rank: Rank, pod: &Pod) -> Option<Blame> {
        let recovery = self.plan.recovery(rank);
        if self.has_counted_end(rank, pod) || (recovery == Recovery::Alone && pod.is_terminating())
        {
            return None;
        }

        let role = self.plan.role_of(rank);
        let main = self.plan.main_container(role);
        // The kubelet's final deletion moves the pod's own time to after the kill.
        let stopped = pod.deleted.map(|deleted| match self.ledger.phase {
            Phase::Stopping(_) => deleted.min(self.ledger.since),
            _ => deleted,
        });
        let is_own = |exit: &&ContainerExit| {
            let precedes_stop = stopped.is_none_or(|stopped| {
                exit.status != SIGTERM && exit.at.is_some_and(|at| at <= stopped)
            });
            // Adopted pods may have restarted their containers under upstream's operator.
            let is_recent = !exit.is_previous
                || pod.generation.is_some()
                || exit.at.is_some_and(|at| at > self.ledger.run.began);
            let is_new = is_recent && !self.ledger.run.has_counted(rank, pod.time_of(exit));
            !exit.status.is_success() && precedes_stop && is_new && pod.disruption.is_none()
        };

        let exits = || pod.exits.iter().filter(is_own);
        // The sidecar ends a generation by exiting with 1. The program often fails next, for lack
        // of the sidecar.
        if let Some(exit) = exits().find(|exit| {
            exit.is_sidecar() && (exit.is_previous || exit.status == ExitStatus::Code(1))
        }) {
            let reason = exit
                .message
                .clone()
                .unwrap_or_else(|| format!("its sidecar ended with {}", exit.status));
            return Some(self.blame(rank, ExitStatus::Unhealthy { reason }, None));
        }

        let is_retried_init = |exit: &&ContainerExit| {
            exit.is_init
                && exit.restart == ContainerRestart::OnFailure
                && recovery != Recovery::Gang
        };
        // If the kubelet does not restart a container that its policy wants restarted, the rank has
        // to start again.
        let is_abandoned = |exit: &&ContainerExit| {
            !exit.is_init
                && exit.restart == ContainerRestart::Never
                && self.ledger.run.watches_all_containers
                && self.plan.restarts_containers(rank)
                && !pod.has_exited_with_zero(main)
        };
        let exit = exits()
            .find(|exit| !exit.is_init && self.plan.is_program(role, &exit.container))
            .or_else(|| exits().find(is_retried_init))
            .or_else(|| exits().find(is_abandoned))
            .or_else(|| {
                // Native sidecars are killed with SIGTERM when the pod fails, so they are not the
                // cause.
                let first = exits().min_by_key(|exit| (exit.status == SIGTERM, exit.at));
                if pod.phase == PodPhase::Failed { first } else { None }
            })?;

        Some(self.blame_exit(rank, pod, exit))
    }

    fn blame_exit(&self, rank: Rank, pod: &Pod, exit: &ContainerExit) -> Blame {
        let is_main = exit.container == self.plan.main_container(self.plan.role_of(rank));
        let status = if exit.is_init {
            exit.status.clone().of_init_container(&exit.container)
        } else {
            exit.status.clone()
        };
        let mut blame = self.blame(rank, status, exit.message.clone());
        if !is_main && !exit.is_init {
            blame.description += &format!(" in its container {}", exit.container);
        }

        let is_alone = match self.plan.recovery(rank) {
            _ if matches!(self.ledger.phase, Phase::Stopping(_)) || pod.is_terminating() => false,
            Recovery::Gang => false,
            Recovery::InPod => !pod.is_over && exit.restart != ContainerRestart::Never,
            Recovery::Launcher => {
                is_main && exit.lasted.is_some_and(|lasted| lasted < LAUNCH_WINDOW)
            }
            Recovery::Alone => true,
        };
        Blame {
            is_eviction: exit.status == ExitStatus::Lost,
            at: Some(pod.time_of(exit)),
            lasted: exit.lasted,
            scope: if is_alone { Scope::Rank } else { Scope::Gang },
            ..blame
        }
    }

    /// Whether a failure has been counted after which the kubelet does not restart the container,
    /// so that the pod has to be replaced.
    pub(crate) fn has_counted_end(&self, rank: Rank, pod: &Pod) -> bool {
        pod.exits.iter().any(|exit| {
            !exit.status.is_success()
                && exit.restart == ContainerRestart::Never
                && self.ledger.run.has_counted(rank, pod.time_of(exit))
        })
    }

    /// The loss of a pod that Kubernetes or a user has stopped.
    pub(crate) fn disruption(&self, rank: Rank, pod: &Pod) -> Option<Blame> {
        // The condition alone announces a deletion, which may never come.
        let has_stopped = pod.is_terminating()
            || pod.phase == PodPhase::Failed
            || (pod.disruption.is_some() && pod.is_over);
        has_stopped.then(|| self.stop_notice(rank, pod))
    }

    /// The loss of a pod that has been stopped, or is about to be.
    pub(crate) fn stop_notice(&self, rank: Rank, pod: &Pod) -> Blame {
        let what = match &pod.disruption {
            Some(reason) => format!("was stopped ({reason})"),
            None if pod.is_terminating() => "was deleted".to_owned(),
            None => "has failed".to_owned(),
        };
        let at = pod.disrupted.into_iter().chain(pod.deleted).min();
        Blame { may_save: !pod.is_over, is_eviction: at.is_some(), at, ..self.loss(rank, &what) }
    }

    /// The loss of a rank through no fault of its program.
    pub(crate) fn loss(&self, rank: Rank, what: &str) -> Blame {
        let mut blame = self.blame(rank, ExitStatus::Lost, None);
        blame.description = format!("{} {what}", self.name(rank));
        blame.is_eviction = true;
        // A gang that has not started yet loses no work, so no restart policy is against another
        // try.
        if self.ledger.run.opened.is_none() {
            blame.policy = RestartPolicy::OnFailure;
        }
        blame
    }

    fn blame(&self, rank: Rank, status: ExitStatus, message: Option<String>) -> Blame {
        let name = self.name(rank);
        let description = match &status {
            ExitStatus::InitFailed { .. } => format!("{name} {status}"),
            ExitStatus::Unhealthy { reason } => format!("{name} has failed: {reason}"),
            ExitStatus::Lost => format!("{name} was lost when its node restarted"),
            _ => format!("{name} ended with {status}"),
        };
        Blame {
            failure: Failure { rank, status, count: 1, message },
            description,
            policy: self.plan.gang.role(self.plan.role_of(rank)).restart,
            may_save: false,
            is_eviction: false,
            at: None,
            lasted: None,
            scope: Scope::Gang,
        }
    }

    fn name(&self, rank: Rank) -> String {
        format!("Pod {} (rank {rank})", self.plan.pod_name(rank))
    }

    /// Decides what follows from a failure. That of a whole generation was noticed at
    /// `ledger.since`.
    pub(crate) fn judge(&self, blame: &Blame) -> Judgement {
        let ledger = self.ledger;
        let limits = RestartLimits::default();
        let Failure { status, message, .. } = &blame.failure;
        let lasted = match blame.scope {
            Scope::Gang => ledger.run.opened.map(|opened| ledger.since.since(opened)),
            Scope::Rank => blame.lasted,
        };
        let was_stable = lasted.is_some_and(|lasted| lasted >= limits.stable_after);
        let streaks = ledger.streaks.after(status.cause(), was_stable);

        let program_message = if status.cause() == Cause::Program { message.clone() } else { None };
        let last = LastFailure { message: program_message, lasted };
        let history = RestartHistory {
            restarts: ledger.restarts.saturating_sub(ledger.evictions),
            program_streak: streaks.program,
            repeats_at_startup: ledger.last_failure.as_ref().is_some_and(|before| {
                repeats_at_startup(
                    before.message.as_deref(),
                    last.message.as_deref(),
                    [before.lasted, lasted],
                )
            }),
        };

        let retries = if was_stable { 1 } else { ledger.run.retries.saturating_add(1) };

        let reason = match (blame.policy.verdict(status), blame.policy) {
            _ if blame.is_eviction && blame.scope == Scope::Rank => None,
            (Verdict::Fail, RestartPolicy::ExitCode) => {
                Some("restartPolicy ExitCode takes exit codes 1 to 127 as permanent".to_owned())
            }
            (Verdict::Fail, policy) => Some(format!("restartPolicy is {}", policy.as_str())),
            (Verdict::Restart, _) if blame.is_eviction => None,
            (Verdict::Restart, _) => self.reached_limit(blame, history, retries),
        };

        let verdict = if reason.is_some() { Verdict::Fail } else { Verdict::Restart };
        let consequence = reason.unwrap_or_else(|| match blame.scope {
            Scope::Gang => {
                format!("the whole gang restarts as generation {}", ledger.generation.next())
            }
            Scope::Rank => "only this rank restarts".to_owned(),
        });

        let log =
            message.as_ref().map(|log| format!("\nIts last lines:\n{log}")).unwrap_or_default();
        Judgement {
            verdict,
            message: format!("{}; {consequence}.{log}", blame.description),
            streaks,
            last,
            retries,
        }
    }

    /// Describes the limit that forbids another restart, if there is one.
    fn reached_limit(
        &self,
        blame: &Blame,
        history: RestartHistory,
        retries: u32,
    ) -> Option<String> {
        let backoff_limit = self.plan.gang.run_policy.backoff_limit;
        let alone = |program_streak| RestartHistory {
            program_streak,
            repeats_at_startup: false,
            ..history
        };
        let rank = blame.failure.rank;
        let reached = if blame.scope == Scope::Gang || self.plan.recovery(rank) == Recovery::InPod {
            RestartLimits::default().reached(backoff_limit, history)
        } else if self.plan.is_launcher(rank) {
            LAUNCHER_LIMITS.reached(backoff_limit, alone(retries))
        } else {
            // The peers are still at work, so only the job's own limit ends them.
            RestartLimits::default().reached(backoff_limit, alone(0))
        };
        reached.map(|limit| limit.describe(JobOrigin::Manifest, self.plan.job.kind()))
    }
}

/// The consequence of a failure.
pub(crate) struct Judgement {
    pub(crate) verdict: Verdict,
    pub(crate) message: String,
    /// The streaks and the last failure, with this failure counted.
    pub(crate) streaks: Streaks,
    pub(crate) last: LastFailure,
    /// The next value of `Run::retries`, if the rank restarts alone.
    pub(crate) retries: u32,
}

/// Chooses the cause among failures that are in the order in which they happened.
pub(crate) fn first_cause(failures: impl IntoIterator<Item = Blame>) -> Option<Blame> {
    failures.into_iter().reduce(|earlier, later| {
        let blamed = later.failure.clone().after(Some(earlier.failure.clone())).rank;
        if blamed == earlier.failure.rank { earlier } else { later }
    })
}
