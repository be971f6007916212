//! The wire format: the handshake of a connection, and request framing.

mod fields;
mod handshake;
mod opcode;
mod scan;

use derive_more::Display;

pub(crate) use fields::Fields;
pub(crate) use handshake::{Handshake, Numbering, parse_handshake};
pub(crate) use opcode::{Field, Opcode};
pub(crate) use scan::{Scan, Scanned};

/// The maximum length of a key, including the `/` that torch prepends.
pub(crate) const MAX_KEY_BYTES: u64 = 8 << 10;
/// The maximum length of a value in one request.
pub(crate) const MAX_VALUE_BYTES: u64 = 8 << 20;
/// The maximum number of keys in one request.
pub(crate) const MAX_KEYS: u64 = 128 << 10;

/// A protocol violation, which closes the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    UnknownOpcode(u8),
    SecondValidate,
    OverLimit { limit: Limit, size: u64 },
    NotANumber { key: String },
}

/// A limit on requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Display)]
pub enum Limit {
    /// A key's length: 8,192 bytes.
    #[display("a key may have {MAX_KEY_BYTES} bytes")]
    Key,
    /// A value's length: 8 MiB.
    #[display("a value may have {MAX_VALUE_BYTES} bytes")]
    Value,
    /// The keys of one request: 131,072.
    #[display("one call may have {MAX_KEYS} keys")]
    Keys,
    /// [`Options::memory_limit`](crate::Options::memory_limit).
    #[display("its memory is limited")]
    Memory,
}
