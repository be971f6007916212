//! L2: a replacement for the store of `torch.distributed`: the c10d TCPStore protocol, served by
//! one thread.
//!
//! The shim of rank 0 embeds it. The port is bound when the replica is prepared ([`Reservation`])
//! and served when the generation opens ([`Server::start`]); the server ends with the shim. Each
//! generation has its own server, and therefore its own port and an empty store.
//!
//! # Guarantees
//! - **No unanswered connections.** A torch client waits for a reply without a timeout, so a
//!   connection is accepted only once the server can answer, and a server that stops closes every
//!   socket at once.
//! - **No name resolution.** torch's own server looks up the name of every peer on its only thread,
//!   so one slow resolver stalls a whole job.
//! - **Bounded memory.** [`Options::memory_limit`] bounds everything that clients can make the
//!   server hold: values, keys, partial requests and unread replies. A client that would exceed it
//!   is disconnected. The server stops reading from a client that does not read its replies.
//! - **Only the gang.** With [`Options::access`], no request of another machine or account is read.
//! - **One copy.** A value is held once, however many replies carry it.
//!
//! # The protocol
//! Integers are little-endian. A string is an eight-byte length followed by its bytes. torch 2.2
//! and newer begin with a magic number (`VALIDATE`), and torch 2.4.1 and newer also send their
//! process ID (`PING`). Older versions number the operations differently (`protocol/handshake.rs`).
//! Operations 0 to 18 are served. A newer operation closes the connection, as it does upstream, and
//! is reported.
//!
//! The upstream sources are `TCPStore.cpp`, `TCPStoreBackend.hpp` and `TCPStoreLibUvBackend.cpp` in
//! `torch/csrc/distributed/c10d` of pytorch/pytorch. This server deliberately differs from
//! upstream's libuv server in five ways:
//! 1. It waits for a `VALIDATE` that arrives in pieces instead of rejecting it.
//! 2. It also serves torch before 2.2, which sends no `VALIDATE`.
//! 3. A failed `COMPARE_SET` wakes no waiters.
//! 4. A second `WAIT` on one connection replaces the first.
//! 5. It does no reverse lookups.
//!
//! # Repeated initialisation
//! Processes that call `init_process_group` a second time must not read the addresses from the
//! first call. Each such round gets its own namespace; the rules are at the top of
//! `store/inits.rs`.

mod access;
mod error;
mod event;
mod ledger;
mod options;
mod protocol;
mod reactor;
mod replies;
mod reservation;
mod server;
mod stats;
mod store;

pub use access::{Access, Key, OwnerCheck, Refusal, Verifier};
pub use error::Error;
pub use event::Event;
pub use options::{EventSink, Options};
pub use protocol::Limit;
pub use reservation::Reservation;
pub use server::{Server, ServerHandle};
pub use stats::Stats;
