//! The order in which gangs are released to a scheduler that knows nothing of gangs.
//!
//! One gang at a time is released, so that two cannot each take half of the room. Every job derives
//! its claim from the cluster, so nothing is lost with the process.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{Timestamp, Uid};

/// A gang's place in line. Smaller claims come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TurnPosition {
    /// The gang is released, and some of its pods have no node yet.
    Placing,
    /// All pods wait behind their gate. Gangs that did not fit before come last.
    Waiting { has_yielded: bool, since: Timestamp },
}

/// The claims of all jobs.
#[derive(Debug, Clone, Default)]
pub struct Turns {
    claims: BTreeMap<Uid, TurnPosition>,
    line: BTreeSet<(TurnPosition, Uid)>,
}

impl Turns {
    /// Sets a job's claim, and returns the other jobs that must be reconciled because of it.
    pub fn set(&mut self, job: &Uid, claim: Option<TurnPosition>) -> Vec<Uid> {
        let old = match claim {
            Some(claim) => self.claims.insert(job.clone(), claim),
            None => self.claims.remove(job),
        };
        if old == claim {
            return Vec::new();
        }
        if let Some(old) = old {
            self.line.remove(&(old, job.clone()));
        }
        self.line.extend(claim.map(|claim| (claim, job.clone())));
        let placing =
            self.line.iter().take_while(|(claim, _)| *claim == TurnPosition::Placing).count();
        let front = self.line.iter().take(placing + 1).map(|(_, uid)| uid);
        front.filter(|uid| *uid != job).cloned().collect()
    }

    /// Whether a job with this claim is ahead of all others.
    pub(crate) fn is_next(&self, job: &Uid, claim: TurnPosition) -> bool {
        let first = self.line.iter().find(|(_, uid)| uid != job);
        first.is_none_or(|(other, uid)| (claim, job) < (*other, uid))
    }

    /// Whether another gang waits for its turn or for nodes.
    pub(crate) fn has_other_claim(&self, job: &Uid) -> bool {
        self.line.iter().any(|(_, uid)| uid != job)
    }
}
