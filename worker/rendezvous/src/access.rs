//! Restricts a store to the processes of its gang.
//!
//! torch sends no credentials, so the kernel of the client's machine has to say whose connection it
//! is. The store asks its own kernel directly. For other machines, every other replica runs a
//! [`Verifier`], which connects to the store's port with the gang's key and answers the store's
//! questions. No list of addresses is needed, so it does not matter how many a node has.

mod gate;
mod messages;
mod verifier;

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use derive_more::Display;

pub(crate) use gate::{Gate, Verdict};
pub use verifier::Verifier;

/// The secret that the replicas of one generation share.
pub type Key = [u8; 32];

/// Returns whether this machine has a connection from the first address to the second that belongs
/// to the replica's account.
pub type OwnerCheck = Arc<dyn Fn(SocketAddr, SocketAddr) -> io::Result<bool> + Send + Sync>;

/// Who may use a store.
pub struct Access {
    /// The key that verifiers must present.
    pub key: Key,
    /// The number of other replicas, each of which runs a [`Verifier`].
    pub verifiers: usize,
    /// The check for clients on the store's own machine.
    pub is_own: OwnerCheck,
    /// How long a client waits for a verifier that has not connected or does not answer.
    pub timeout: Duration,
}

/// Omits the key.
impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("verifiers", &self.verifiers).finish_non_exhaustive()
    }
}

/// Why a client was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Display)]
pub enum Refusal {
    /// It is on a machine of the gang, but not of the gang's account.
    #[display("the job's account on that node has no such connection")]
    OtherAccount,
    /// No machine of the gang made the connection.
    #[display("it does not come from a node of the job")]
    OtherMachine,
    /// A replica that might have made the connection did not answer.
    #[display("no replica of the job confirmed it in time")]
    NoAnswer,
    /// The kernel's tables of sockets could not be read.
    #[display("its node cannot read /proc/self/net/tcp to find its account")]
    CheckFailed,
    /// It claimed to be a verifier, without the gang's key.
    #[display("it claimed to be a replica, but did not have the job's key")]
    WrongKey,
}
