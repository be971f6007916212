//! L0: wire types of the native API and the agent sessions, generated without protoc.
//!
//! After a change to a `.proto` file, `cargo xtask proto` writes the code in `generated` again.
//!
//! The numbers of fields are never reused. The state machine does not depend on this
//! crate: the coordinator and the agent convert between wire types and the model.

mod log_cursor;

pub use log_cursor::LogCursor;

/// Version 1 of the protocol.
#[allow(clippy::all, clippy::pedantic, unreachable_pub, reason = "generated code")]
pub mod v1 {
    include!("../generated/muster.v1.rs");
}

/// Katib's protocols, which its clients and services speak.
#[allow(clippy::all, clippy::pedantic, unreachable_pub, reason = "generated code")]
pub mod katib {
    include!("../generated/api.v1.beta1.rs");
}

/// The protocol of torchft's lighthouse.
#[allow(clippy::all, clippy::pedantic, unreachable_pub, reason = "generated code")]
pub mod torchft {
    include!("../generated/torchft.rs");
}

/// The version of the session protocol that this build speaks. An agent with a different version is
/// refused with an explanation.
pub const SESSION_PROTOCOL: u32 = 1;

/// The largest message either side accepts, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 16 << 20;
