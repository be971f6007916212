//! Tracks which connections wait for which keys.
//!
//! A connection has at most one wait: a set of keys, each of which is satisfied when it appears. A
//! key stays satisfied even if it is deleted again, as in upstream's server. The waiters of one key
//! are ordered by arrival.

use std::collections::{BTreeMap, HashMap};

use super::inits::SpaceId;
use crate::ledger::{Blob, Charge, MemoryBudget};
use crate::reactor::ConnectionId;

/// All waits.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    next: Ticket,
    by_key: HashMap<SpaceId, Keys>,
    by_connection: HashMap<ConnectionId, Parked>,
}

type Keys = HashMap<Blob, BTreeMap<Ticket, Waiter>>;

/// A sequence number that orders waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Ticket(u64);

#[derive(Clone, Copy, Debug)]
struct Waiter {
    connection: ConnectionId,
    goal: Goal,
}

/// What ends a wait for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// There is a value, or something in the queue.
    Presence,
    /// A value is set, or the barrier is complete. The existence of its counter is not enough.
    Barrier,
}

/// Which waiters a change to a key wakes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wake {
    /// All waiters.
    All,
    /// All waiters with [`Goal::Presence`].
    Present,
    /// The first waiter that needs no other key.
    One,
}

#[derive(Debug)]
struct Parked {
    ticket: Ticket,
    /// The number of keys that are not satisfied yet.
    missing: usize,
    keys: Vec<(SpaceId, Blob)>,
    _charge: Charge,
}

/// The memory that waiting for one key costs, in addition to the key.
const WAIT_OVERHEAD_BYTES: usize = 96;

impl Waits {
    /// Whether nobody waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_connection.is_empty()
    }

    /// How many connections wait.
    pub(crate) fn len(&self) -> usize {
        self.by_connection.len()
    }

    /// Starts a wait for `keys`, which must not be empty, and replaces any earlier wait.
    pub(crate) fn park(
        &mut self,
        connection: ConnectionId,
        goal: Goal,
        mut keys: Vec<(SpaceId, Blob)>,
        ledger: &MemoryBudget,
    ) {
        self.cancel(connection);
        self.next.0 += 1;
        let ticket = self.next;
        let waiter = Waiter { connection, goal };
        keys.retain(|(space, key)| {
            let waiters = self.by_key.entry(*space).or_default().entry(key.clone()).or_default();
            waiters.insert(ticket, waiter).is_none()
        });
        let charge = ledger.charge(keys.len() * WAIT_OVERHEAD_BYTES);
        let parked = Parked { ticket, missing: keys.len(), keys, _charge: charge };
        self.by_connection.insert(connection, parked);
    }

    /// Ends a connection's wait, if it has one.
    pub(crate) fn cancel(&mut self, connection: ConnectionId) {
        let Some(parked) = self.by_connection.remove(&connection) else { return };
        for (space, key) in &parked.keys {
            let Some(keys) = self.by_key.get_mut(space) else { continue };
            let Some(waiters) = keys.get_mut(key.as_slice()) else { continue };
            waiters.remove(&parked.ticket);
            if waiters.is_empty() {
                keys.remove(key.as_slice());
            }
        }
    }

    /// Marks a key as satisfied, and adds the connections whose wait this ends to `woken`.
    pub(crate) fn notify(
        &mut self,
        space: SpaceId,
        key: &[u8],
        wake: Wake,
        woken: &mut Vec<ConnectionId>,
    ) {
        if self.is_empty() {
            return;
        }

        let Some(keys) = self.by_key.get_mut(&space) else { return };
        let Some(waiters) = keys.get_mut(key) else { return };
        match wake {
            Wake::All => {
                for waiter in std::mem::take(waiters).into_values() {
                    satisfy_key(&mut self.by_connection, waiter.connection, woken);
                }
            }
            Wake::Present => waiters.retain(|_, waiter| {
                let ends = waiter.goal == Goal::Presence;
                if ends {
                    satisfy_key(&mut self.by_connection, waiter.connection, woken);
                }
                !ends
            }),
            Wake::One => {
                let before = woken.len();
                while woken.len() == before {
                    let first = waiters.iter().find(|(_, waiter)| waiter.goal == Goal::Presence);
                    let Some((&ticket, &Waiter { connection, .. })) = first else { break };
                    waiters.remove(&ticket);
                    satisfy_key(&mut self.by_connection, connection, woken);
                }
            }
        }

        if waiters.is_empty() {
            keys.remove(key);
        }
    }

    /// Removes the waiter table of a retired namespace.
    pub(crate) fn forget(&mut self, space: SpaceId) {
        self.by_key.remove(&space);
    }
}

fn satisfy_key(
    parked: &mut HashMap<ConnectionId, Parked>,
    connection: ConnectionId,
    woken: &mut Vec<ConnectionId>,
) {
    let Some(wait) = parked.get_mut(&connection) else { return };
    wait.missing -= 1;
    if wait.missing == 0 {
        parked.remove(&connection);
        woken.push(connection);
    }
}
