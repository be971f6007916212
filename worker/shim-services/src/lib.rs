//! L2: what runs beside a replica, in its shim or in a child of the shim, and needs an async runtime.
//!
//! These are the endpoints for progress, pushed metrics and torchft, probes, and the monitors of containers. They outlive the
//! agent, as the shim does.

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
