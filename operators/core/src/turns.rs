//! What gangs need to know of each other under a scheduler that knows nothing of gangs.
//!
//! Gangs that are released at once may each take half of the room, so each says what it lacks and
//! what it holds. Gangs that take turns say where they are in line. Every job derives its claim
//! from the cluster, so nothing is lost with the process.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{Timestamp, Uid};
use serde_json::Value;

/// What a gang that has not got all its nodes tells the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Claim {
    Turn(TurnPosition),
    Nodes(Shortage),
}

/// The state of a released gang that cannot work, because the scheduler has no node for a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    pub(crate) priority: i32,
    /// The node selectors of the roles that have pods without a node.
    pub(crate) wanted: Vec<Value>,
    /// The node selectors of the roles that have pods with a node.
    pub(crate) held: Vec<Value>,
}

impl Shortage {
    /// Whether this gang holds nodes that may serve another one of at least its priority.
    fn is_in_the_way_of(&self, other: &Self) -> bool {
        let is_wanted = |held: &Value| other.wanted.iter().any(|wanted| may_overlap(held, wanted));
        other.priority >= self.priority && self.held.iter().any(is_wanted)
    }
}

/// Whether one node can match both selectors.
fn may_overlap(one: &Value, other: &Value) -> bool {
    let mut labels = one.as_object().into_iter().flatten();
    labels.all(|(key, value)| other.get(key).is_none_or(|known| known == value))
}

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
    shortages: BTreeMap<Uid, Shortage>,
    /// The jobs in `shortages` that hold nodes. The size of the cluster bounds their number, but
    /// not that of the others.
    holders: BTreeSet<Uid>,
}

impl Turns {
    /// Sets a job's claim, and returns the other jobs that must be reconciled because of it.
    pub fn set(&mut self, job: &Uid, claim: Option<Claim>) -> Vec<Uid> {
        let (position, shortage) = match claim {
            Some(Claim::Turn(position)) => (Some(position), None),
            Some(Claim::Nodes(shortage)) => (None, Some(shortage)),
            None => (None, None),
        };
        let mut concerned = self.set_position(job, position);
        concerned.extend(self.set_shortage(job, shortage));
        concerned
    }

    fn set_shortage(&mut self, job: &Uid, shortage: Option<Shortage>) -> Vec<Uid> {
        let old = self.shortages.remove(job);
        self.holders.remove(job);
        let Some(shortage) = shortage else { return Vec::new() };

        let mut concerned = Vec::new();
        if old.as_ref() != Some(&shortage) {
            let is_in_the_way = |uid: &&Uid| self.shortages[*uid].is_in_the_way_of(&shortage);
            concerned.extend(self.holders.iter().filter(is_in_the_way).cloned());
        }
        if !shortage.held.is_empty() {
            self.holders.insert(job.clone());
        }
        self.shortages.insert(job.clone(), shortage);
        concerned
    }

    /// Whether another gang waits for nodes like those that a job with this shortage holds.
    pub(crate) fn has_rival(&self, job: &Uid, own: &Shortage) -> bool {
        !own.held.is_empty()
            && self.shortages.iter().any(|(uid, other)| uid != job && own.is_in_the_way_of(other))
    }

    fn set_position(&mut self, job: &Uid, claim: Option<TurnPosition>) -> Vec<Uid> {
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
