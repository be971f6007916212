//! Finds the failed ranks of a generation, and decides between a restart and the end of the job by
//! the rules that the coordinator uses.

use muster_model::{
    Cause, ExitStatus, Failure, JobOrigin, Rank, RestartHistory, RestartLimits, RestartPolicy,
    Streaks, Verdict, repeats_at_startup,
};

use crate::ledger::{Blame, LastFailure, Ledger, Phase};
use crate::plan::Plan;
use crate::pod::{ContainerExit, Pod, PodPhase};

const SIGTERM: ExitStatus = ExitStatus::Signal(15);

/// Builds the [`Blame`] for ranks of one generation.
pub(crate) struct Inquiry<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) ledger: &'a Ledger,
}

impl Inquiry<'_> {
    /// The failure of a rank's program, unless it came only after the pod was asked to stop.
    pub(crate) fn own_failure(&self, rank: Rank, pod: &Pod) -> Option<Blame> {
        let main = self.plan.main_container(self.plan.role_of(rank));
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
            !exit.status.is_success() && precedes_stop && is_recent && pod.disruption.is_none()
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

        if let Some(exit) = exits().find(|exit| exit.container == main) {
            return Some(self.blame(rank, exit.status.clone(), exit.message.clone()));
        }
        if pod.phase != PodPhase::Failed {
            return None;
        }

        // Native sidecars are killed with SIGTERM when the pod fails, so they are not the cause.
        let exit = exits().min_by_key(|exit| (exit.status == SIGTERM, exit.at))?;
        let status = if exit.is_init {
            exit.status.clone().of_init_container(&exit.container)
        } else {
            exit.status.clone()
        };

        Some(self.blame(rank, status, exit.message.clone()))
    }

    /// The loss of a pod that Kubernetes or a user has stopped.
    pub(crate) fn disruption(&self, rank: Rank, pod: &Pod) -> Option<Blame> {
        let what = match &pod.disruption {
            // The condition alone announces a deletion, which may never come.
            Some(reason) if pod.is_terminating() || pod.is_over => {
                format!("was stopped ({reason})")
            }
            _ if pod.is_terminating() => "was deleted".to_owned(),
            _ if pod.phase == PodPhase::Failed => "has failed".to_owned(),
            _ => return None,
        };
        Some(Blame {
            may_save: !pod.is_over,
            is_eviction: pod.is_terminating(),
            ..self.loss(rank, &what)
        })
    }

    /// The loss of a rank through no fault of its program.
    pub(crate) fn loss(&self, rank: Rank, what: &str) -> Blame {
        let mut blame = self.blame(rank, ExitStatus::Lost, None);
        blame.description = format!("{} {what}", self.name(rank));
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
        }
    }

    fn name(&self, rank: Rank) -> String {
        format!("Pod {} (rank {rank})", self.plan.pod_name(rank))
    }

    /// Decides what follows from the failure of the current generation, which was noticed at
    /// `ledger.since`.
    pub(crate) fn judge(&self, blame: &Blame) -> Judgement {
        let ledger = self.ledger;
        let limits = RestartLimits::default();
        let Failure { status, message, .. } = &blame.failure;
        let lasted = ledger.run.opened.map(|opened| ledger.since.since(opened));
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

        let reason = match (blame.policy.verdict(status), blame.policy) {
            (Verdict::Fail, RestartPolicy::ExitCode) => {
                Some("restartPolicy ExitCode takes exit codes 1 to 127 as permanent".to_owned())
            }
            (Verdict::Fail, policy) => Some(format!("restartPolicy is {}", policy.as_str())),
            (Verdict::Restart, _) if blame.is_eviction => None,
            (Verdict::Restart, _) => limits
                .reached(self.plan.gang.run_policy.backoff_limit, history)
                .map(|limit| limit.describe(JobOrigin::Manifest, self.plan.job.kind())),
        };

        let verdict = if reason.is_some() { Verdict::Fail } else { Verdict::Restart };
        let consequence = reason.unwrap_or_else(|| {
            format!("the whole gang restarts as generation {}", ledger.generation.next())
        });

        let log =
            message.as_ref().map(|log| format!("\nIts last lines:\n{log}")).unwrap_or_default();
        Judgement {
            verdict,
            message: format!("{}; {consequence}.{log}", blame.description),
            streaks,
            last,
        }
    }
}

/// The consequence of a failed generation.
pub(crate) struct Judgement {
    pub(crate) verdict: Verdict,
    pub(crate) message: String,
    /// The streaks and the last failure, with this failure counted.
    pub(crate) streaks: Streaks,
    pub(crate) last: LastFailure,
}

/// Chooses the cause among failures that are in the order in which they happened.
pub(crate) fn first_cause(failures: impl IntoIterator<Item = Blame>) -> Option<Blame> {
    failures.into_iter().reduce(|earlier, later| {
        let blamed = later.failure.clone().after(Some(earlier.failure.clone())).rank;
        if blamed == earlier.failure.rank { earlier } else { later }
    })
}
