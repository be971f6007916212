//! The trace of a run: a hash of all events, and the most recent ones for failure reports.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use muster_model::{Fence, ReplicaId};
use muster_state::Digest;

use crate::network::Address;
use crate::rng::StableHasher;
use crate::time::SimTime;

/// The number of events that are shown when a run fails.
const TAIL_EVENTS: usize = 200;

/// A traced event.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum TraceEvent {
    /// A packet arrived.
    Packet { from: Address, to: Address, what: &'static str, fingerprint: u64 },
    /// A member applied an entry or installed a snapshot.
    Applied { member: u64, index: u64, digest: (u64, u64), installed: bool },
    /// A member's role changed.
    Role { member: u64, term: u64, leader: Option<u64>, leads: bool },
    /// A fault hit a member, an agent, a machine or the network.
    Fault(String),
    /// A replica's process changed its stage.
    Process { agent: usize, id: ReplicaId, fence: Fence, what: &'static str },
    /// A client or the operator did something, or got an answer.
    Client { client: usize, op: u64, what: String },
}

/// The trace of one run.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    hash: StableHasher,
    events: u64,
    last: VecDeque<(SimTime, TraceEvent)>,
    /// Print everything as it happens.
    verbose: bool,
}

impl Trace {
    pub(crate) fn new(verbose: bool) -> Self {
        Self { verbose, ..Self::default() }
    }

    pub(crate) fn note(&mut self, now: SimTime, note: TraceEvent) {
        now.hash(&mut self.hash);
        note.hash(&mut self.hash);
        self.events += 1;
        if self.verbose {
            println!("{now} {note:?}");
        }
        if self.last.len() == TAIL_EVENTS {
            self.last.pop_front();
        }
        self.last.push_back((now, note));
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash.finish()
    }

    pub(crate) fn events(&self) -> u64 {
        self.events
    }

    /// The last events, one a line.
    pub(crate) fn tail(&self) -> String {
        self.last.iter().map(|(at, note)| format!("  {at} {note:?}\n")).collect()
    }
}

pub(crate) fn digest(digest: Digest) -> (u64, u64) {
    (digest.0, digest.1)
}
