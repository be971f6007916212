//! L1: compares the reports of a gang's ranks, and says why it is stuck, slow or wrong.
//!
//! A false alarm costs more than a missed fault. Each check therefore stays silent unless the
//! reports that it needs are complete (docs/development/adr/0089-findings.md).

mod deadlock;
mod evidence;
mod ranks;
pub mod reports;
mod resume;
mod setup;
mod slow;
mod stuck;
#[cfg(test)]
mod tests;
mod weights;

use muster_health::ReplicaHealth;
use muster_model::finding::Finding;
use muster_model::{Millis, Rank};

use crate::ranks::Ranks;

/// The current generation of a gang. The replicas of an array are judged one by one.
#[derive(Debug, Clone)]
pub struct Gang<'a> {
    /// The job, as `muster stacks` takes it.
    pub name: &'a str,
    /// The replicas that have reported, including those that have exited. The report of a running
    /// replica must be recent.
    pub replicas: Vec<Replica<'a>>,
    /// Whether its kind of job sets the ranks up to train one model together.
    pub has_rendezvous: bool,
    /// Whether the job has a terminal, from which its user may have paused it.
    pub has_terminal: bool,
    /// After how long a stuck gang is restarted.
    pub hang_after: Option<Millis>,
}

/// A replica with its latest report.
#[derive(Debug, Clone, Copy)]
pub struct Replica<'a> {
    pub rank: Rank,
    pub node: &'a str,
    pub health: &'a ReplicaHealth,
    pub has_exited: bool,
}

/// The result of [`judge`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Verdict {
    /// At most one of each kind.
    pub findings: Vec<Finding>,
    /// Whether the weights of a rank are NaN or infinite.
    pub has_not_finite_weights: bool,
    /// Whether the gang has been stuck for [`Gang::hang_after`]. The first finding then says why.
    pub must_restart: bool,
}

/// Returns what the reports prove.
pub fn judge(gang: &Gang<'_>) -> Verdict {
    let ranks = Ranks::of(gang);
    let stuck = stuck::find(gang, &ranks);
    let duration = stuck.as_ref().and_then(|stuck| stuck.duration);
    let must_restart = duration.zip(gang.hang_after).is_some_and(|(time, limit)| time >= limit);

    let findings = [
        stuck.map(|stuck| stuck.finding).or_else(|| slow::find(gang, &ranks)),
        weights::not_finite(gang, &ranks),
        weights::diverged(&ranks),
        weights::same_data(&ranks),
        weights::unchanged(&ranks),
        resume::differs(&ranks),
        setup::smaller_group(gang, &ranks),
        setup::separate_folders(&ranks),
    ];
    Verdict {
        findings: findings.into_iter().flatten().collect(),
        has_not_finite_weights: ranks.all.iter().any(|it| it.signals.not_finite.is_some()),
        must_restart,
    }
}
