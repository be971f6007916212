//! Stable error codes. Each has a page in `docs/reference/errors`, which `muster explain` prints.

use derive_more::Display;

/// A stable error code, written as `M1004`.
///
/// It is a number and not an enum, so that a client can pass on a code that only a newer
/// coordinator knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("M{_0:04}")]
pub struct ErrorCode(u16);

macro_rules! error_codes {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        impl ErrorCode {
            $($(#[$doc])* pub const $name: Self = Self($number);)*

            /// All codes of this version, in ascending order.
            pub const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

error_codes! {
    /// The manifest has invalid fields.
    INVALID_MANIFEST = 1001,
    /// Unknown kind.
    UNKNOWN_KIND = 1002,
    /// The manifest cannot be read.
    UNREADABLE_MANIFEST = 1003,
    /// The name is already in use.
    ALREADY_EXISTS = 1004,
    /// Not found.
    NOT_FOUND = 1005,
    /// The field is immutable.
    IMMUTABLE_FIELD = 1006,
    /// The object is being deleted.
    BEING_DELETED = 1007,
    /// The job has ended.
    JOB_ENDED = 1008,
    /// The token is missing or wrong.
    UNAUTHENTICATED = 1009,
    /// The name is ambiguous.
    AMBIGUOUS_NAME = 1010,
    /// The change is too large.
    CHANGE_TOO_LARGE = 1011,
    /// The join token was refused.
    JOIN_TOKEN_REFUSED = 1012,
    /// Too many tokens.
    TOO_MANY_TOKENS = 1013,
    /// Permission denied.
    PERMISSION_DENIED = 1014,
    /// TLS is off, or the certificate authority cannot be used.
    TLS_UNAVAILABLE = 1015,
    /// A sign-in with the identity provider failed.
    SIGN_IN_FAILED = 1045,
    /// This member is not the leader.
    NOT_LEADER = 2001,
    /// Conflict with another change.
    CONFLICT = 2002,
    /// The node is in use.
    NODE_IN_USE = 2003,
    /// The node name is taken.
    NODE_NAME_TAKEN = 2004,
    /// The coordinator is overloaded.
    OVERLOADED = 2005,
    /// The coordinator is shutting down.
    SHUTTING_DOWN = 2006,
    /// Invalid change of members.
    INVALID_MEMBER_CHANGE = 2007,
    /// The cluster refused the new member.
    MEMBER_REFUSED = 2008,
    /// The gang cannot be evicted.
    CANNOT_EVICT = 2009,
    /// The label or taint already has another value.
    NEEDS_OVERWRITE = 2010,
    /// Quota exceeded.
    QUOTA_EXCEEDED = 2011,
    /// The outcome is unknown.
    OUTCOME_UNKNOWN = 2012,
    /// Not every member supports this yet.
    MEMBERS_TOO_OLD = 2013,
    /// A checkpoint cannot be saved or removed.
    CHECKPOINT_REFUSED = 2014,
    /// Data on a node cannot be moved or deleted.
    DATA_REFUSED = 2015,
    /// A version of a model or a data set cannot be added or removed.
    MODEL_REFUSED = 2016,
    /// An encryption key is missing.
    ENCRYPTION_KEY_MISSING = 2017,
    /// The agent cannot start.
    AGENT_START_FAILED = 3001,
    /// The environment cannot be built.
    ENVIRONMENT_FAILED = 3002,
    /// The folder cannot be sent.
    FOLDER_NOT_SENT = 3003,
    /// The coordinator's disk is full.
    DISK_FULL = 4001,
    /// The data directory cannot be used.
    DATA_DIR_UNUSABLE = 4002,
    /// The stored state cannot be used.
    STATE_UNUSABLE = 4003,
    /// The backup cannot be written or restored.
    BACKUP_FAILED = 4004,
    /// No coordinator found.
    NO_COORDINATOR = 5001,
    /// Invalid address or configuration.
    INVALID_CONFIG = 5002,
    /// The daemon did not start.
    DAEMON_START_FAILED = 5003,
    /// Unexpected message.
    UNEXPECTED_MESSAGE = 5004,
    /// Timeout.
    TIMEOUT = 5005,
    /// The condition cannot be met any more.
    CONDITION_UNREACHABLE = 5006,
    /// Cannot listen on the address.
    CANNOT_LISTEN = 5007,
    /// The daemon stopped.
    DAEMON_STOPPED = 5008,
    /// The bundle cannot be written.
    BUNDLE_FAILED = 5009,
}

impl ErrorCode {
    /// Parses a code such as `M1004`, whether or not this version knows it.
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.strip_prefix('M')?;
        let is_code = digits.len() == 4 && digits.bytes().all(|digit| digit.is_ascii_digit());
        if is_code { digits.parse().ok().map(Self) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_unique_and_round_trip_as_text() {
        assert!(ErrorCode::ALL.is_sorted_by(|a, b| a < b));
        for code in ErrorCode::ALL {
            assert_eq!(ErrorCode::parse(&code.to_string()), Some(*code));
        }
        assert_eq!(ErrorCode::ALREADY_EXISTS.to_string(), "M1004");
    }

    #[test]
    fn unknown_codes_are_kept_and_other_text_is_refused() {
        assert_eq!(ErrorCode::parse("M9999").unwrap().to_string(), "M9999");
        for text in ["", "m1004", "M100", "M10040", "M+100", "1004"] {
            assert_eq!(ErrorCode::parse(text), None, "{text}");
        }
    }
}
