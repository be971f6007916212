//! Events to report to the user.

use std::collections::HashSet;
use std::fmt;
use std::net::IpAddr;

use crate::access::Refusal;
use crate::options::EventSink;
use crate::protocol::{Limit, Violation};

/// An event to report to the user. Its `Display` output is the message to print.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A client that could not be shown to belong to the gang was refused.
    Refused {
        /// The client's address.
        peer: IpAddr,
        /// Why it was refused.
        cause: Refusal,
    },
    /// A client that is not torch was rejected.
    NotTorch {
        /// The client's address.
        peer: IpAddr,
        /// The first bytes that it sent, at most 32.
        first_bytes: Vec<u8>,
    },
    /// A client asked for an operation that this server does not have.
    UnknownOperation {
        /// The client's address.
        peer: IpAddr,
        /// The operation's number.
        opcode: u8,
    },
    /// A client broke the protocol.
    Malformed {
        /// The client's address.
        peer: IpAddr,
    },
    /// A client exceeded a limit.
    OverLimit {
        /// The client's address.
        peer: IpAddr,
        /// The limit that it exceeded.
        limit: Limit,
        /// The requested size. For [`Limit::Memory`], the limit itself.
        size: u64,
    },
    /// A client added to a value that is not a number.
    NotANumber {
        /// The client's address.
        peer: IpAddr,
        /// The key of the value.
        key: String,
    },
    /// Connections are refused because this process may open no more files.
    NoDescriptors {
        /// The number of open connections.
        connections: usize,
    },
    /// The server's thread failed, which closed every connection.
    Failed {
        /// The cause of the failure.
        reason: String,
    },
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused { peer, cause } => {
                write!(f, "the rendezvous store refused a connection from {peer}: {cause}")
            }
            Self::NotTorch { peer, first_bytes } => write!(
                f,
                "the rendezvous store refused a connection from {peer} that is not \
                 torch.distributed's: it began with \"{}\"; check what else uses MASTER_PORT",
                first_bytes.escape_ascii()
            ),
            Self::UnknownOperation { peer, opcode } => write!(
                f,
                "the rendezvous store closed a connection from {peer}: it asked for operation \
                 {opcode}, which this version does not know; update Muster, or use an older torch"
            ),
            Self::Malformed { peer } => write!(
                f,
                "the rendezvous store closed a connection from {peer}: it sent the handshake \
                 twice; check what besides torch.distributed uses MASTER_PORT"
            ),
            Self::OverLimit { peer, limit: Limit::Memory, size } => write!(
                f,
                "the rendezvous store closed a connection from {peer}: all {size} bytes that the \
                 store may hold are in use; keep large data out of the store, or delete keys that \
                 are no longer needed"
            ),
            Self::OverLimit { peer, limit, size } => write!(
                f,
                "the rendezvous store closed a connection from {peer}: {limit}, and it sent \
                 {size}; split the data, or send it with a collective"
            ),
            Self::NotANumber { peer, key } => write!(
                f,
                "the rendezvous store closed a connection from {peer}: it added to the key {key}, \
                 whose value is not a number; use another key for the counter"
            ),
            Self::NoDescriptors { connections } => write!(
                f,
                "the rendezvous store refuses new connections: it has {connections}, and the limit \
                 of open files is reached; raise it (ulimit -n, or LimitNOFILE of the agent's \
                 service)"
            ),
            Self::Failed { reason } => write!(
                f,
                "the rendezvous store has ended: {reason}; the job's processes see their \
                 connections closed, restart the job"
            ),
        }
    }
}

/// Reports each kind of event once per peer.
pub(crate) struct Reporter {
    sink: Option<EventSink>,
    reported: HashSet<(Option<IpAddr>, Kind)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    Refused(Refusal),
    NotTorch,
    UnknownOperation,
    Malformed,
    OverLimit(Limit),
    NotANumber,
    NoDescriptors,
    Failed,
}

/// The maximum number of distinct events that are reported. Later ones are dropped.
const MAX_REPORTED_EVENTS: usize = 1_024;

/// The maximum number of a rejected client's first bytes to include in an event.
const MAX_PREFIX_BYTES: usize = 32;

impl Reporter {
    pub(crate) fn new(sink: Option<EventSink>) -> Self {
        Self { sink, reported: HashSet::new() }
    }

    pub(crate) fn not_torch(&mut self, peer: IpAddr, first_bytes: &[u8]) {
        self.report(Event::NotTorch {
            peer,
            first_bytes: first_bytes[..first_bytes.len().min(MAX_PREFIX_BYTES)].to_vec(),
        });
    }

    pub(crate) fn violation(&mut self, peer: IpAddr, violation: Violation) {
        self.report(match violation {
            Violation::UnknownOpcode(opcode) => Event::UnknownOperation { peer, opcode },
            Violation::SecondValidate => Event::Malformed { peer },
            Violation::OverLimit { limit, size } => Event::OverLimit { peer, limit, size },
            Violation::NotANumber { key } => Event::NotANumber { peer, key },
        });
    }

    pub(crate) fn report(&mut self, event: Event) {
        let Some(sink) = &mut self.sink else { return };
        if self.reported.len() < MAX_REPORTED_EVENTS && self.reported.insert(dedup_key(&event)) {
            sink(event);
        }
    }
}

fn dedup_key(event: &Event) -> (Option<IpAddr>, Kind) {
    match event {
        Event::Refused { peer, cause } => (Some(*peer), Kind::Refused(*cause)),
        Event::NotTorch { peer, .. } => (Some(*peer), Kind::NotTorch),
        Event::UnknownOperation { peer, .. } => (Some(*peer), Kind::UnknownOperation),
        Event::Malformed { peer } => (Some(*peer), Kind::Malformed),
        Event::OverLimit { peer, limit, .. } => (Some(*peer), Kind::OverLimit(*limit)),
        Event::NotANumber { peer, .. } => (Some(*peer), Kind::NotANumber),
        Event::NoDescriptors { .. } => (None, Kind::NoDescriptors),
        Event::Failed { .. } => (None, Kind::Failed),
    }
}
