//! Reads the logs of replicas: from the beginning, from the last lines, or live.
//!
//! Nothing is buffered for a reader: it requests the next chunk and gets up to 256 KiB from the
//! file. A live reader waits for inotify events, so it costs nothing while the log is idle, and a
//! slow reader blocks no one else.

mod files;
mod query;
mod stream;
mod tail;
mod watcher;

pub(crate) use files::remove_old_generations;
pub use muster_shim::log_line::{Entry, Stamp, Stream};
pub use query::{LogError, LogQuery};
pub use stream::{LogChunk, LogStream};
pub(crate) use watcher::LogWatcher;
