//! Decides which namespace a key belongs to.
//!
//! # The problem
//! Since torch 2.6, every call of `init_process_group` uses the same keys
//! (`/default_pg/0//cpu//0/<rank>` for gloo). Up to 2.5 they are
//! `//worker/attempt_<restarts>/default_pg/...`, where the number changes only when the process
//! restarts. When the processes of a job initialise a second time in one store, the first to arrive
//! reads what its peers wrote the first time and connects to dead addresses. Upstream's store has
//! this bug: with a third of a second between two processes, one in six second calls succeeds.
//!
//! # The rules
//! A *round* is one call of `init_process_group` by all processes together. Each round has a
//! namespace.
//! - Only process group keys (the two forms above) belong to rounds. All other keys are shared:
//!   stores that users open themselves, torchrun's rendezvous, RPC, and keys that users set before
//!   they pass a store on.
//! - A connection announces an initialisation with `ADD init/ 1`, which env:// sends first. With
//!   its first group key it *enters* the newest round, or a new round if the same participant is
//!   already in the newest.
//! - The first group key also identifies the participant. If the connection writes a key that ends
//!   with a number, that key is its identity: gloo writes its own rank's address before it reads
//!   (in every version from 2.2 to 2.15, for the default backend, with lazy connections and in
//!   debug mode), and NCCL's root writes its ID. Duplicate or missing process IDs therefore do no
//!   harm.
//! - If the connection reads first, as NCCL's other ranks do, its address and process ID are its
//!   identity. These may be ambiguous ([`Rules::distinct_pids`]) or unknown (torch before 2.4.1
//!   sends no process ID). A round is then full once the world size is reached; without a world
//!   size, a reader never opens a new round.
//! - A connection stays in its round until it is closed. The signals of NCCL's monitor
//!   (`exception_dump`, `remote_error`) have no group in their keys. They use the connection's
//!   round, so that a timeout in one round does not abort the next.
//! - A connection that does not announce itself (a clone, or a user's own store) uses the latest
//!   round of its process for group keys and signals, or the shared namespace if there is none.
//!
//! A process enters the newest round, rather than the n-th round on its n-th call, so that a late
//! process finds peers that gave up and called again. The same holds for a spare that replaces a
//! lost rank. A round cannot be skipped, because gloo's and NCCL's initialisation completes only
//! after every process has entered. The exception is gloo with TORCH_GLOO_LAZY_INIT=1, if it is
//! initialised and destroyed without a collective in between.
//!
//! A round that is older than the newest two and has no connections left is removed with its keys.

use std::collections::{HashMap, HashSet, VecDeque};
use std::net::IpAddr;

/// A namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SpaceId(u32);

/// The namespace of all keys that belong to no round.
pub(crate) const SHARED_SPACE: SpaceId = SpaceId(0);

/// How to tell processes apart.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// Whether an address and a process ID identify one process.
    pub(crate) distinct_pids: bool,
    /// How many processes make a round full, if known.
    pub(crate) world_size: Option<u32>,
}

/// An address and a process id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Process {
    pub(crate) address: IpAddr,
    pub(crate) pid: u32,
}

/// A connection's identity and round.
#[derive(Debug, Default)]
pub(crate) struct Membership {
    process: Option<Process>,
    announced: bool,
    space: Option<SpaceId>,
}

/// How a request uses its first key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// The request sets the key.
    Write,
    /// Anything else.
    Other,
}

/// Tracks the initialisation rounds.
#[derive(Debug)]
pub(crate) struct Inits {
    rules: Rules,
    /// Oldest first.
    rounds: VecDeque<Round>,
    latest: HashMap<Process, SpaceId>,
    last: SpaceId,
}

#[derive(Debug)]
struct Round {
    space: SpaceId,
    /// The participants that were identified by a key.
    keys: HashSet<Box<[u8]>>,
    /// The participants that were identified by their process.
    processes: HashSet<Process>,
    entered: u32,
    /// The number of open connections in the round.
    open: usize,
}

/// The class of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyClass {
    Group,
    Signal,
    Shared,
}

/// The number of newest rounds that are kept even without connections.
const RETAINED_ROUNDS: usize = 2;

const GROUP_PREFIX: &[u8] = b"default_pg/";
const ATTEMPT_PREFIX: &[u8] = b"worker/attempt_";
const SIGNAL_KEYS: [&[u8]; 2] = [b"/exception_dump", b"/remote_error"];

impl Membership {
    /// Records the client's process.
    pub(crate) fn identify(&mut self, process: Process) {
        self.process = Some(process);
    }

    /// Records that the client announced an initialisation.
    pub(crate) fn announce(&mut self) {
        self.announced = true;
    }

    pub(crate) fn process(&self) -> Option<Process> {
        self.process
    }

    /// Returns the connection's round, once it has entered one.
    pub(crate) fn space(&self) -> Option<SpaceId> {
        self.space
    }
}

impl Inits {
    pub(crate) fn new(rules: Rules) -> Self {
        Self { rules, rounds: VecDeque::new(), latest: HashMap::new(), last: SHARED_SPACE }
    }

    /// Returns the namespace of a key for a connection, which may thereby enter a round.
    pub(crate) fn place(
        &mut self,
        membership: &mut Membership,
        access: Access,
        key: &[u8],
    ) -> SpaceId {
        let class = key_class(key);
        if class == KeyClass::Shared {
            return SHARED_SPACE;
        }
        if let Some(space) = membership.space {
            return space;
        }
        if membership.announced {
            if class == KeyClass::Signal {
                return SHARED_SPACE;
            }
            return self.enter(membership, access, key);
        }
        let latest = membership.process.and_then(|process| self.latest.get(&process).copied());
        latest.map_or(SHARED_SPACE, |space| self.join(membership, space))
    }

    fn enter(&mut self, membership: &mut Membership, access: Access, key: &[u8]) -> SpaceId {
        let by_key = access == Access::Write && ends_with_number(key);
        let process = if by_key { None } else { membership.process };
        let is_new = match self.rounds.back() {
            None => true,
            Some(newest) if by_key => newest.keys.contains(key),
            Some(newest) => {
                let full = self.rules.world_size.is_some_and(|world| newest.entered >= world);
                // If processes can be told apart, ignore the world size: a program may start more
                // processes than it declares.
                match process {
                    Some(process) if self.rules.distinct_pids => {
                        newest.processes.contains(&process)
                    }
                    _ => full,
                }
            }
        };

        if is_new {
            self.last = SpaceId(self.last.0 + 1);
            self.rounds.push_back(Round::new(self.last));
        }

        let newest = self.rounds.back_mut().expect("a round was just made if there was none");
        newest.entered += 1;
        if by_key {
            newest.keys.insert(key.into());
        }

        newest.processes.extend(process);
        let space = newest.space;
        if let Some(process) = membership.process {
            self.latest.insert(process, space);
        }

        self.join(membership, space)
    }

    fn join(&mut self, membership: &mut Membership, space: SpaceId) -> SpaceId {
        membership.space = Some(space);
        if let Some(round) = self.rounds.iter_mut().rfind(|round| round.space == space) {
            round.open += 1;
        }
        space
    }

    /// Removes a closed connection from its round.
    pub(crate) fn leave(&mut self, membership: &Membership) {
        if let Some(space) = membership.space
            && let Some(round) = self.rounds.iter_mut().rfind(|round| round.space == space)
        {
            round.open -= 1;
        }
    }

    /// Removes the rounds that are no longer needed and returns their IDs.
    pub(crate) fn retire(&mut self) -> Vec<SpaceId> {
        let old = self.rounds.len().saturating_sub(RETAINED_ROUNDS);
        let retired: Vec<_> =
            self.rounds.iter().take(old).filter(|round| round.open == 0).map(|r| r.space).collect();
        if !retired.is_empty() {
            self.rounds.retain(|round| !retired.contains(&round.space));
            self.latest.retain(|_, space| !retired.contains(space));
        }
        retired
    }

    /// Returns the number of rounds so far.
    pub(crate) fn count(&self) -> u32 {
        self.last.0
    }
}

impl Round {
    fn new(space: SpaceId) -> Self {
        Self { space, keys: HashSet::new(), processes: HashSet::new(), entered: 0, open: 0 }
    }
}

fn key_class(key: &[u8]) -> KeyClass {
    if SIGNAL_KEYS.iter().any(|signal| key.starts_with(signal)) {
        return KeyClass::Signal;
    }
    let Some(rest) = key.strip_prefix(b"/") else { return KeyClass::Shared };
    if rest.starts_with(GROUP_PREFIX) {
        return KeyClass::Group;
    }
    let attempt = rest.strip_prefix(b"/").and_then(|rest| rest.strip_prefix(ATTEMPT_PREFIX));
    let group = attempt.and_then(|rest| {
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        rest[digits..].strip_prefix(b"/")
    });
    if group.is_some_and(|rest| rest.starts_with(GROUP_PREFIX)) {
        KeyClass::Group
    } else {
        KeyClass::Shared
    }
}

/// Whether the last part of the key's path is a number: a rank, or a communicator's.
fn ends_with_number(key: &[u8]) -> bool {
    let digits = key.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    digits > 0 && key.len() > digits && key[key.len() - digits - 1] == b'/'
}

#[cfg(test)]
#[path = "inits/tests.rs"]
mod tests;
