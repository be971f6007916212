//! L2: the building blocks that all Muster daemons share.
//!
//! A daemon is a set of supervised tasks. It becomes ready when all of its components have started,
//! and shuts down in order within one grace period. See [`Supervisor`].

mod backoff;
mod errors;
mod limits;
mod readiness;
mod runtime;
mod signals;
mod supervisor;
mod telemetry;
mod time;
mod traces;

pub use backoff::Backoff;
pub use errors::root_cause;
pub use limits::raise_open_files;
pub use readiness::{Latch, Readiness};
pub use runtime::{block_on, current_thread_runtime};
pub use signals::Signals;
pub use supervisor::{OnEnd, OnStop, Stopped, Supervisor, TaskKind, Tasks};
pub use telemetry::{LogFormat, Telemetry, init as init_telemetry};
pub use time::sleep_until;
