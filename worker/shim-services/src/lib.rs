//! L2: the services of a shim and its child processes that need an async runtime.
//!
//! These are the endpoints for progress, pushed metrics and torchft, the probes, and the container
//! monitors. Like the shim, they outlive the agent.

mod command_probe;
mod grpc_probe;
mod lighthouse;
mod monitor;
mod network;
mod progress;
mod pushed_metrics;

use std::path::Path;
use std::process::ExitCode;

pub use lighthouse::LIGHTHOUSE_SOCKET;

/// Runs the shim of the replica whose directory is `path`; its listening socket is standard input. If `path` is a file,
/// runs the monitor whose task it holds instead.
///
/// To be called first thing in main, before any thread is started: the shim forks on its main thread, and
/// its start is part of every rank's.
#[must_use]
pub fn run(path: &Path) -> ExitCode {
    if path.is_file() { monitor::run(path) } else { muster_shim::run(path, &network::Clients) }
}
