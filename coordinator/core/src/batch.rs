//! Decides a batch of commands, whose changes become one log entry.

use std::collections::VecDeque;

use muster_model::{Reason, RequestId, Timestamp, seeded_bug};
use muster_state::{
    Body, Changes, Command, Decision, Effect, Index, Policy, Reply, State, decide, effects,
};

use crate::host::Host;
use crate::refused::{Outcome, Refused};

/// Maximum number of commands in one entry.
const MAX_COMMANDS: usize = 1024;
/// A batch takes no further command once its changes reach this size.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// A command with larger changes is rejected, because an entry and its envelope must fit in
/// one message.
const MAX_COMMAND_BYTES: usize = 14 << 20;
/// Maximum size of an entry, in bytes.
pub const MAX_ENTRY_BYTES: usize = MAX_COMMAND_BYTES + MAX_BATCH_BYTES;

/// A command that waits to be decided.
pub(crate) struct QueuedCommand<R> {
    pub(crate) request: Option<RequestId>,
    pub(crate) body: Body,
    /// `None` for a command that the member issued itself.
    pub(crate) reply: Option<R>,
}

/// Decided commands whose outcome is not committed yet.
pub(crate) struct Batch<R> {
    pub(crate) changes: Changes,
    pub(crate) effects: Vec<Effect>,
    /// The time that the last command has set.
    pub(crate) new_time: Option<Timestamp>,
    replies: Vec<(Option<R>, Outcome)>,
}

impl<R> Batch<R> {
    fn new() -> Self {
        Self {
            changes: Changes::default(),
            effects: Vec::new(),
            new_time: None,
            replies: Vec::new(),
        }
    }

    /// Converts as many records of earlier releases as fit in one entry, and advances `state`.
    pub(crate) fn migrate(
        state: &mut State,
        policy: &Policy,
        index: Index,
        now: Timestamp,
    ) -> Self {
        let mut batch = Self::new();
        let _ = batch.add(
            state,
            policy,
            index,
            &Command { request: None, at: now, body: Body::Migrate },
        );
        batch
    }

    /// Decides a tick, if one is due, and as many queued commands as fit in one entry. Advances
    /// `state` to what it will be once the entry at `index` is committed.
    pub(crate) fn decide(
        queue: &mut VecDeque<QueuedCommand<R>>,
        state: &mut State,
        policy: &Policy,
        index: Index,
        now: Timestamp,
    ) -> Self {
        let mut batch = Self::new();
        let mut bytes = 0;
        if state.next_due().is_some_and(|due| due <= now) {
            let command = Command { request: None, at: now, body: Body::Tick };
            bytes += batch.add(state, policy, index, &command).1;
        }
        while batch.replies.len() < MAX_COMMANDS && bytes < MAX_BATCH_BYTES {
            let Some(QueuedCommand { request, body, reply }) = queue.pop_front() else { break };
            let request = if seeded_bug("forget_requests") { None } else { request };
            let command = Command { request, at: now, body };
            let (outcome, size) = batch.add(state, policy, index, &command);
            bytes += size;
            batch.replies.push((reply, outcome));

            // Further commands must be decided at the new time.
            if let Body::SetTime(time) = command.body {
                batch.new_time = Some(time);
                break;
            }
        }
        batch
    }

    /// Decides one command and adds it to the batch. Returns its outcome and the size of
    /// its changes.
    fn add(
        &mut self,
        state: &mut State,
        policy: &Policy,
        index: Index,
        command: &Command,
    ) -> (Outcome, usize) {
        let Decision { reply, changes } = decide(state, policy, command);
        let bytes = changes.writes().map(|w| w.value.as_ref().map_or(16, Vec::len) + 32).sum();
        if bytes > MAX_COMMAND_BYTES {
            let reason = Reason::TooLarge { bytes, limit: MAX_COMMAND_BYTES };
            return (Err(Refused::Rejected(reason)), 0);
        }
        if !changes.is_empty() {
            self.effects.extend(effects(state, &changes));
            state.apply(index, &changes);
            self.changes.append(changes);
        }
        let outcome = match reply {
            Reply::Accepted(accepted) => Ok(accepted),
            Reply::Rejected(reason) => Err(Refused::Rejected(reason)),
        };
        (outcome, bytes)
    }

    /// Sends all replies. Call this once the entry is committed, or if there was nothing to commit.
    pub(crate) fn answer<H: Host<Reply = R>>(self, host: &mut H) {
        for (reply, outcome) in self.replies {
            if let Some(reply) = reply {
                host.answer(reply, outcome);
            }
        }
    }

    /// Sends the replies too early. Only the seeded bug `answer_before_commit` calls this.
    pub(crate) fn answer_now<H: Host<Reply = R>>(mut self, host: &mut H) -> Self {
        for (reply, outcome) in &mut self.replies {
            if let Some(reply) = reply.take() {
                host.answer(reply, outcome.clone());
            }
        }
        self
    }

    /// Fails every command of the batch with `error`.
    pub(crate) fn fail<H: Host<Reply = R>>(self, error: &Refused, host: &mut H) {
        for (reply, _) in self.replies {
            if let Some(reply) = reply {
                host.answer(reply, Err(error.clone()));
            }
        }
    }

    /// Returns the number of commands in the batch.
    pub(crate) fn len(&self) -> usize {
        self.replies.len()
    }
}
