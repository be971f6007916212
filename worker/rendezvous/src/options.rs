//! Server options.

use std::fmt;

use crate::access::Access;
use crate::event::Event;

/// A callback for events. It runs on the server's thread, so it must return quickly.
pub type EventSink = Box<dyn FnMut(Event) + Send>;

/// The options of a server.
pub struct Options {
    /// The number of processes in the job. It is used for clients that cannot be identified (torch
    /// before 2.4.1, or [`Options::distinct_pids`] unset); the rules are at the top of
    /// `store/inits.rs`.
    pub world_size: Option<u32>,
    /// Whether an address and a process ID identify one process. Unset this if several replicas on
    /// a node run in containers that share the node's network but not its PID namespace.
    pub distinct_pids: bool,
    /// The maximum number of bytes that clients can make the server hold in values, keys, partial
    /// requests and unread replies. The kernel's socket buffers and less than a kilobyte per
    /// connection are not counted.
    pub memory_limit: usize,
    /// Who may use the store. With `None`, anybody who reaches its port may.
    pub access: Option<Access>,
    /// The callback for events that the user should see.
    pub events: Option<EventSink>,
}

/// The default of [`Options::memory_limit`]: 2 GiB.
const DEFAULT_MEMORY_LIMIT: usize = 2 << 30;

impl Default for Options {
    fn default() -> Self {
        Self {
            world_size: None,
            distinct_pids: true,
            memory_limit: DEFAULT_MEMORY_LIMIT,
            access: None,
            events: None,
        }
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("world_size", &self.world_size)
            .field("distinct_pids", &self.distinct_pids)
            .field("memory_limit", &self.memory_limit)
            .field("access", &self.access)
            .field("events", &self.events.is_some())
            .finish()
    }
}
