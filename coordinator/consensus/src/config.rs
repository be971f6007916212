//! Node configuration.

use thiserror::Error as ThisError;

use crate::ids::MemberId;

/// Allowance for the parts of an encoded message other than its entries: headers, positions and
/// lengths.
const ENVELOPE_BYTES: usize = 64 << 10;

/// The configuration of a node. All members of a cluster should use the same limits and tick
/// counts.
///
/// The driver chooses the length of a tick (usually 100 ms); the node only counts ticks. Pre-vote
/// and check-quorum are always on (Raft thesis sections 9.6 and 6.2), so a partitioned member does
/// not disrupt the others when it returns, and a leader that loses its quorum steps down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The ID of this member. Must not be zero.
    pub id: MemberId,
    /// Election timeouts are a pure function of this seed, the voters and the term.
    pub seed: u64,
    /// The minimum number of ticks without a leader before an election. Each timeout is in `(n,
    /// 2n)`.
    pub election_ticks: u32,
    /// The heartbeat interval in ticks. Must be less than `election_ticks`.
    pub heartbeat_ticks: u32,
    /// The target size of an append message. A larger entry is sent in a message of its own.
    pub max_message_bytes: usize,
    /// Larger messages from peers are rejected before decoding. This also applies to messages that
    /// carry a snapshot.
    pub max_receive_bytes: usize,
    /// The maximum number of unacknowledged append messages per follower.
    pub max_inflight: usize,
    /// The maximum combined size of the data and context of one proposal.
    pub max_entry_bytes: usize,
    /// Proposals are refused while this many bytes of data wait to be committed.
    pub max_uncommitted_bytes: usize,
    /// The approximate maximum size of one batch of committed entries.
    pub max_apply_bytes: usize,
}

/// An invalid configuration field.
#[derive(Debug, Clone, PartialEq, Eq, ThisError)]
#[error("consensus configuration: `{field}` {problem}")]
pub struct Error {
    /// The name of the invalid field.
    pub field: &'static str,
    /// The constraint that the value violates.
    pub problem: String,
}

impl Config {
    /// The default configuration for one member.
    pub fn new(id: MemberId) -> Self {
        Self { id, ..Self::default() }
    }

    /// Checks every field against its bounds and against the other fields.
    ///
    /// # Errors
    /// Returns the first invalid field.
    pub fn validate(&self) -> Result<(), Error> {
        let invalid = |field, problem: String| Err(Error { field, problem });
        if self.id == MemberId(0) {
            return invalid("id", "must not be 0: give every member a unique ID".into());
        }
        if self.heartbeat_ticks == 0 {
            return invalid("heartbeat_ticks", "must be at least 1".into());
        }

        if self.election_ticks <= self.heartbeat_ticks {
            return invalid(
                "election_ticks",
                format!(
                    "is {} and must be more than heartbeat_ticks ({}), ideally five times as much",
                    self.election_ticks, self.heartbeat_ticks
                ),
            );
        }

        if self.election_ticks > 1 << 20 {
            return invalid("election_ticks", "must be at most 1048576".into());
        }
        for (field, value) in [
            ("max_message_bytes", self.max_message_bytes),
            ("max_inflight", self.max_inflight),
            ("max_entry_bytes", self.max_entry_bytes),
            ("max_apply_bytes", self.max_apply_bytes),
        ] {
            if value == 0 {
                return invalid(field, "must be at least 1".into());
            }
        }

        if self.max_uncommitted_bytes < self.max_message_bytes.max(self.max_entry_bytes) {
            return invalid(
                "max_uncommitted_bytes",
                "must be at least max_message_bytes and at least max_entry_bytes".into(),
            );
        }

        let needed = self.max_message_bytes.max(self.max_entry_bytes) + ENVELOPE_BYTES;
        if self.max_receive_bytes < needed {
            return invalid(
                "max_receive_bytes",
                format!(
                    "is {} and must be at least {needed}, or valid messages from peers could be \
                     rejected",
                    self.max_receive_bytes
                ),
            );
        }

        Ok(())
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            id: MemberId(0),
            seed: 0,
            election_ticks: 10,
            heartbeat_ticks: 2,
            max_message_bytes: 1 << 20,
            max_receive_bytes: 8 << 20,
            max_inflight: 256,
            max_entry_bytes: 4 << 20,
            max_uncommitted_bytes: 64 << 20,
            max_apply_bytes: 16 << 20,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_with_a_member_is_valid() {
        assert_eq!(Config::new(MemberId(1)).validate(), Ok(()));
    }

    #[test]
    fn each_impossible_field_is_named() {
        let good = Config::new(MemberId(1));
        let cases = [
            ("id", Config { id: MemberId(0), ..good.clone() }),
            ("heartbeat_ticks", Config { heartbeat_ticks: 0, ..good.clone() }),
            ("election_ticks", Config { election_ticks: 2, ..good.clone() }),
            ("election_ticks", Config { election_ticks: u32::MAX, ..good.clone() }),
            ("max_message_bytes", Config { max_message_bytes: 0, ..good.clone() }),
            ("max_inflight", Config { max_inflight: 0, ..good.clone() }),
            ("max_entry_bytes", Config { max_entry_bytes: 0, ..good.clone() }),
            ("max_apply_bytes", Config { max_apply_bytes: 0, ..good.clone() }),
            ("max_uncommitted_bytes", Config { max_uncommitted_bytes: 1, ..good.clone() }),
            ("max_receive_bytes", Config { max_receive_bytes: 1 << 20, ..good }),
        ];
        for (field, config) in cases {
            assert_eq!(config.validate().map_err(|e| e.field), Err(field));
        }
    }
}
