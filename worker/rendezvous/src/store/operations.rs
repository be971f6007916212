//! The implementation of each operation.

use super::inits::{Access, Process, SpaceId};
use super::keyspace::{CompareOutcome, Keyspace};
use super::waits::{Goal, Wake};
use super::{Caller, STOP_WAITING, Session, Store};
use crate::ledger::Blob;
use crate::protocol::{Fields, Violation};
use crate::replies::Replies;

/// The counter with which clients announce an initialisation. The only key without a `/`.
const INIT_KEY: &[u8] = b"init/";

const WAIT_CANCELED: u8 = 1;
const CHECK_READY: u8 = 0;
const CHECK_NOT_READY: u8 = 1;

impl Store {
    pub(super) fn put(&mut self, caller: &mut Caller<'_>, key: &[u8], value: Blob) {
        let space = self.place(caller.session, Access::Write, key);
        let ledger = self.ledger.clone();
        self.space(space).set(key, value, &ledger);
        self.wake(caller, space, key, Wake::All);
    }

    pub(super) fn push(&mut self, caller: &mut Caller<'_>, key: &[u8], value: Blob) {
        let ledger = self.ledger.clone();
        let (space, keys) = self.find(caller.session, key);
        keys.queue_push(key, value, &ledger);
        self.wake_one(space, key);
        if caller.session.waiting && self.woken.last() == Some(&caller.session.id) {
            self.woken.pop();
            caller.session.waiting = false;
            caller.replies.push(&[STOP_WAITING]);
        }
    }

    pub(super) fn set(&mut self, mut caller: Caller<'_>, mut fields: Fields<'_>) {
        let key = fields.string();
        let value = self.ledger.blob(fields.string());
        self.put(&mut caller, key, value);
    }

    pub(super) fn multi_set(&mut self, mut caller: Caller<'_>, mut fields: Fields<'_>) {
        for _ in 0..fields.word() {
            let key = fields.string();
            let value = self.ledger.blob(fields.string());
            self.put(&mut caller, key, value);
        }
    }

    pub(super) fn compare_set(&mut self, mut caller: Caller<'_>, mut fields: Fields<'_>) {
        let key = fields.string();
        let expected = fields.string();
        let new = fields.string();
        let ledger = self.ledger.clone();
        let (space, keys) = self.find(caller.session, key);
        let (swapped, value) = match keys.compare_set(key, [expected, new], &ledger) {
            CompareOutcome::Swapped(value) => (true, value.clone()),
            CompareOutcome::Differs(value) => (false, value.clone()),
            // Like upstream, reply with the expected value. Clients interpret that as "no value
            // yet".
            CompareOutcome::Missing => return caller.replies.push_string(expected),
        };
        if swapped {
            self.wake(&mut caller, space, key, Wake::All);
        }
        caller.replies.push_value(&value);
    }

    pub(super) fn get(&mut self, caller: Caller<'_>, mut fields: Fields<'_>) {
        self.reply_with(caller.session, caller.replies, fields.string());
    }

    pub(super) fn multi_get(&mut self, caller: Caller<'_>, mut fields: Fields<'_>) {
        for key in fields.keys() {
            self.reply_with(caller.session, caller.replies, key);
        }
    }

    /// Replies with the key's value, or with an empty one if it has none.
    fn reply_with(&mut self, session: &mut Session, replies: &mut Replies, key: &[u8]) {
        match self.find(session, key).1.get(key) {
            Some(value) => replies.push_value(value),
            None => replies.push_string(b""),
        }
    }

    pub(super) fn add(
        &mut self,
        mut caller: Caller<'_>,
        mut fields: Fields<'_>,
    ) -> Result<(), Violation> {
        let key = fields.string();
        let amount = fields.word() as i64;
        if key == INIT_KEY && amount == 1 {
            caller.session.membership.announce();
        }
        let (space, sum) = self.add_to_counter(caller.session, key, amount)?;
        self.wake(&mut caller, space, key, Wake::All);
        caller.replies.push_word(sum);
        Ok(())
    }

    fn add_to_counter(
        &mut self,
        session: &mut Session,
        key: &[u8],
        amount: i64,
    ) -> Result<(SpaceId, i64), Violation> {
        let ledger = self.ledger.clone();
        let (space, keys) = self.find(session, key);
        let sum = keys
            .add(key, amount, &ledger)
            .ok_or_else(|| Violation::NotANumber { key: key.escape_ascii().to_string() })?;
        Ok((space, sum))
    }

    pub(super) fn check(&mut self, caller: Caller<'_>, mut fields: Fields<'_>) {
        let all_present = fields.keys().all(|key| self.find(caller.session, key).1.has(key));
        caller.replies.push(&[if all_present { CHECK_READY } else { CHECK_NOT_READY }]);
    }

    pub(super) fn wait(&mut self, caller: Caller<'_>, mut fields: Fields<'_>) {
        let ledger = self.ledger.clone();
        let mut missing = Vec::new();
        for key in fields.keys() {
            let (space, keys) = self.find(caller.session, key);
            if !keys.has(key) {
                missing.push((space, ledger.blob(key)));
            }
        }
        if missing.is_empty() {
            self.waits.cancel(caller.session.id);
            caller.session.waiting = false;
            caller.replies.push(&[STOP_WAITING]);
        } else {
            self.park(caller.session, Goal::Presence, missing);
        }
    }

    fn park(&mut self, session: &mut Session, goal: Goal, keys: Vec<(SpaceId, Blob)>) {
        session.waiting = true;
        self.waits.park(session.id, goal, keys, &self.ledger);
    }

    pub(super) fn cancel_wait(&mut self, caller: Caller<'_>) {
        self.waits.cancel(caller.session.id);
        caller.session.waiting = false;
        caller.replies.push(&[WAIT_CANCELED]);
    }

    pub(super) fn barrier(
        &mut self,
        mut caller: Caller<'_>,
        mut fields: Fields<'_>,
    ) -> Result<(), Violation> {
        let key = fields.string();
        let world = fields.word() as i64;
        let (space, arrived) = self.add_to_counter(caller.session, key, 1)?;
        if arrived >= world {
            self.waits.cancel(caller.session.id);
            self.wake(&mut caller, space, key, Wake::All);
            caller.replies.push(&[STOP_WAITING]);
        } else {
            self.wake(&mut caller, space, key, Wake::Present);
            let key = self.ledger.blob(key);
            self.park(caller.session, Goal::Barrier, vec![(space, key)]);
        }
        Ok(())
    }

    /// Returns the shared keyspace and that of the connection's round.
    fn visible<'a>(&'a self, session: &Session) -> impl Iterator<Item = &'a Keyspace> {
        let round = session.membership.space();
        let rounds = self.rounds.iter().filter(move |(space, _)| Some(*space) == round);
        std::iter::once(&self.shared).chain(rounds.map(|(_, keys)| keys))
    }

    pub(super) fn count_keys(&mut self, caller: Caller<'_>) {
        let count: usize = self.visible(caller.session).map(Keyspace::len).sum();
        caller.replies.push_word(count as i64);
    }

    pub(super) fn list_keys(&mut self, caller: Caller<'_>) {
        let count: usize = self.visible(caller.session).map(Keyspace::len).sum();
        caller.replies.push_word(count as i64);
        for key in self.visible(caller.session).flat_map(Keyspace::keys) {
            caller.replies.push_value(key);
        }
    }

    pub(super) fn delete(&mut self, caller: Caller<'_>, mut fields: Fields<'_>) {
        let key = fields.string();
        let deleted = self.find(caller.session, key).1.delete(key);
        caller.replies.push_word(i64::from(deleted));
    }

    pub(super) fn append(&mut self, mut caller: Caller<'_>, mut fields: Fields<'_>) {
        let key = fields.string();
        let more = fields.string();
        let ledger = self.ledger.clone();
        let (space, keys) = self.find(caller.session, key);
        keys.append(key, more, &ledger);
        self.wake(&mut caller, space, key, Wake::All);
    }

    pub(super) fn queue_push(&mut self, mut caller: Caller<'_>, mut fields: Fields<'_>) {
        let key = fields.string();
        let value = self.ledger.blob(fields.string());
        self.push(&mut caller, key, value);
    }

    pub(super) fn queue_pop(&mut self, caller: Caller<'_>, mut fields: Fields<'_>) {
        let key = fields.string();
        match self.find(caller.session, key).1.queue_pop(key) {
            Some((len, value)) => {
                caller.replies.push_word(len as i64);
                caller.replies.push_value(&value);
            }
            None => caller.replies.push_word(0),
        }
    }

    pub(super) fn queue_len(&mut self, caller: Caller<'_>, mut fields: Fields<'_>) {
        let key = fields.string();
        let len = self.find(caller.session, key).1.queue_len(key);
        caller.replies.push_word(len as i64);
    }

    /// Echoes the nonce and records it as the client's process ID.
    pub(super) fn ping(caller: Caller<'_>, mut fields: Fields<'_>) {
        let nonce = fields.nonce();
        if caller.session.membership.process().is_none() {
            let process =
                Process { address: caller.session.address, pid: u32::from_le_bytes(nonce) };
            caller.session.membership.identify(process);
        }
        caller.replies.push(&nonce);
    }
}
