//! The server's data and the operations on it.
//!
//! This module has no sockets. An operation writes its reply to [`Replies`], and
//! [`Store::take_woken`] returns the connections whose wait it ended.

mod inits;
mod keyspace;
mod number;
mod operations;
mod waits;

use std::collections::HashMap;
use std::net::IpAddr;

pub(crate) use inits::Rules;
use inits::{Access, Inits, Membership, SHARED_SPACE, SpaceId};
use keyspace::Keyspace;
use waits::{Waits, Wake};

use crate::ledger::{BLOB_OVERHEAD_BYTES, Blob, MemoryBudget};
use crate::protocol::{Fields, Opcode, Violation};
use crate::reactor::ConnectionId;
use crate::replies::Replies;

/// The reply that ends a `WAIT` or a `BARRIER`.
pub(crate) const STOP_WAITING: u8 = 0;

/// The key-value store with its queues and waiters. Each round of `init_process_group` has its own
/// keyspace.
#[derive(Debug)]
pub(crate) struct Store {
    ledger: MemoryBudget,
    inits: Inits,
    shared: Keyspace,
    /// The keyspaces of the live rounds, oldest first. There are usually at most two.
    rounds: Vec<(SpaceId, Keyspace)>,
    waits: Waits,
    woken: Vec<ConnectionId>,
    /// Connections that a `QUEUE_PUSH` woke and that have sent nothing since. If one of them gives
    /// up, the next waiter is woken instead.
    pending_wakeups: HashMap<ConnectionId, (SpaceId, Blob)>,
}

/// The store's state for one connection.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: ConnectionId,
    address: IpAddr,
    membership: Membership,
    /// Whether it has a wait, or has not yet been notified that its wait ended.
    waiting: bool,
}

/// One request: its operation, and its bytes starting with the opcode.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'a> {
    pub(crate) opcode: Opcode,
    pub(crate) bytes: &'a [u8],
}

/// The session that sent a request, and the buffer for its replies.
struct Caller<'a> {
    session: &'a mut Session,
    replies: &'a mut Replies,
}

impl Session {
    pub(crate) fn new(id: ConnectionId, address: IpAddr) -> Self {
        Self { id, address, membership: Membership::default(), waiting: false }
    }

    /// Records that the client was notified of the end of its wait.
    pub(crate) fn mark_notified(&mut self) {
        self.waiting = false;
    }
}

impl Store {
    pub(crate) fn new(rules: Rules, ledger: MemoryBudget) -> Self {
        Self {
            ledger,
            inits: Inits::new(rules),
            shared: Keyspace::default(),
            rounds: Vec::new(),
            waits: Waits::default(),
            woken: Vec::new(),
            pending_wakeups: HashMap::new(),
        }
    }

    /// Moves the connections whose wait is over into `into`, which is empty.
    pub(crate) fn take_woken(&mut self, into: &mut Vec<ConnectionId>) {
        std::mem::swap(&mut self.woken, into);
    }

    pub(crate) fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    /// Executes a request.
    pub(crate) fn execute(
        &mut self,
        session: &mut Session,
        request: Request<'_>,
        replies: &mut Replies,
    ) -> Result<(), Violation> {
        self.settle_wakeup(session.id, request.opcode);
        self.ledger.admit(max_memory_growth(request))?;
        let fields = Fields::new(request.bytes);
        let caller = Caller { session, replies };
        match request.opcode {
            Opcode::Set => self.set(caller, fields),
            Opcode::CompareSet => self.compare_set(caller, fields),
            Opcode::Get => self.get(caller, fields),
            Opcode::Add => return self.add(caller, fields),
            Opcode::Check => self.check(caller, fields),
            Opcode::Wait => self.wait(caller, fields),
            Opcode::GetNumKeys => self.count_keys(caller),
            Opcode::DeleteKey => self.delete(caller, fields),
            Opcode::Append => self.append(caller, fields),
            Opcode::MultiGet => self.multi_get(caller, fields),
            Opcode::MultiSet => self.multi_set(caller, fields),
            Opcode::CancelWait => self.cancel_wait(caller),
            Opcode::Ping => Self::ping(caller, fields),
            Opcode::QueuePush => self.queue_push(caller, fields),
            Opcode::QueuePop => self.queue_pop(caller, fields),
            Opcode::QueueLen => self.queue_len(caller, fields),
            Opcode::ListKeys => self.list_keys(caller),
            Opcode::Barrier => return self.barrier(caller, fields),
        }

        Ok(())
    }

    /// Executes a `SET` or `QUEUE_PUSH` and reuses the request's buffer for the value. Returns the
    /// buffer for any other request.
    pub(crate) fn execute_owned(
        &mut self,
        session: &mut Session,
        opcode: Opcode,
        bytes: Vec<u8>,
        replies: &mut Replies,
    ) -> Option<Vec<u8>> {
        if !matches!(opcode, Opcode::Set | Opcode::QueuePush) {
            return Some(bytes);
        }
        self.settle_wakeup(session.id, opcode);
        let mut fields = Fields::new(&bytes);
        let key = fields.string().to_vec();
        let start = bytes.len() - fields.string().len();
        let value = self.ledger.blob_from(bytes, start);
        let mut caller = Caller { session, replies };
        if opcode == Opcode::Set {
            self.put(&mut caller, &key, value);
        } else {
            self.push(&mut caller, &key, value);
        }
        None
    }

    /// Removes the state of a closed connection.
    pub(crate) fn disconnect(&mut self, session: &Session) {
        self.waits.cancel(session.id);
        self.forward_wakeup(session.id);
        self.inits.leave(&session.membership);
        for space in self.inits.retire() {
            self.rounds.retain(|(round, _)| *round != space);
            self.waits.forget(space);
        }
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waits.len()
    }

    pub(crate) fn keys(&self) -> usize {
        self.shared.len() + self.rounds.iter().map(|(_, round)| round.len()).sum::<usize>()
    }

    pub(crate) fn inits(&self) -> u32 {
        self.inits.count()
    }

    /// Settles a pending queue wakeup. If the connection cancels its wait, the wakeup goes to the
    /// next waiter.
    fn settle_wakeup(&mut self, connection: ConnectionId, opcode: Opcode) {
        if self.pending_wakeups.is_empty() {
            return;
        }
        if opcode == Opcode::CancelWait {
            self.forward_wakeup(connection);
        } else {
            self.pending_wakeups.remove(&connection);
        }
    }

    fn forward_wakeup(&mut self, connection: ConnectionId) {
        if let Some((space, key)) = self.pending_wakeups.remove(&connection)
            && self.space(space).queue_len(key.as_slice()) > 0
        {
            self.wake_one(space, key.as_slice());
        }
    }

    fn space(&mut self, id: SpaceId) -> &mut Keyspace {
        if id == SHARED_SPACE {
            return &mut self.shared;
        }
        let found = self.rounds.iter().rposition(|(round, _)| *round == id);
        let index = found.unwrap_or_else(|| {
            self.rounds.push((id, Keyspace::default()));
            self.rounds.len() - 1
        });
        &mut self.rounds[index].1
    }

    /// Returns the id of the keyspace that this session uses for a key.
    fn place(&mut self, session: &mut Session, access: Access, key: &[u8]) -> SpaceId {
        self.inits.place(&mut session.membership, access, key)
    }

    /// Returns the namespace of a key that the request does not set.
    fn find(&mut self, session: &mut Session, key: &[u8]) -> (SpaceId, &mut Keyspace) {
        let space = self.place(session, Access::Other, key);
        (space, self.space(space))
    }

    /// Ends waits on a key. If the caller's own wait is among them, it is notified before the reply
    /// to this request.
    fn wake(&mut self, caller: &mut Caller<'_>, space: SpaceId, key: &[u8], wake: Wake) {
        self.waits.notify(space, key, wake, &mut self.woken);
        if caller.session.waiting
            && let Some(own) = self.woken.iter().rposition(|woken| *woken == caller.session.id)
        {
            self.woken.remove(own);
            caller.session.waiting = false;
            caller.replies.push(&[STOP_WAITING]);
        }
    }

    fn wake_one(&mut self, space: SpaceId, key: &[u8]) {
        let before = self.woken.len();
        self.waits.notify(space, key, Wake::One, &mut self.woken);
        if let Some(connection) = self.woken.get(before) {
            self.pending_wakeups.insert(*connection, (space, self.ledger.blob(key)));
        }
    }
}

/// Returns an upper bound on the memory that a request can add to the store.
fn max_memory_growth(request: Request<'_>) -> usize {
    let strings = match request.opcode {
        Opcode::Set
        | Opcode::CompareSet
        | Opcode::Add
        | Opcode::Append
        | Opcode::QueuePush
        | Opcode::Barrier => 2,
        Opcode::Wait => Fields::new(request.bytes).word() as usize,
        Opcode::MultiSet => 2 * Fields::new(request.bytes).word() as usize,
        _ => return 0,
    };
    request.bytes.len() + strings * BLOB_OVERHEAD_BYTES
}

#[cfg(test)]
#[path = "store/tests.rs"]
mod tests;
