//! L2: the services of a shim and its child processes that need an async runtime or a large crate.
//!
//! These are the endpoints for progress, pushed metrics and torchft, the probes, the container
//! monitors, and the reader of Python stacks. Like the shim, they outlive the agent.

mod command_probe;
mod grpc_probe;
mod lighthouse;
mod monitor;
mod network;
mod progress;
mod pushed_metrics;
mod python_stack;

use std::path::Path;
use std::process::ExitCode;

/// Runs the shim of the replica in the directory `path`. Standard input must be its listening
/// socket. If `path` is a file, runs a container monitor with the task in that file instead.
///
/// Call this at the start of `main`, before any thread is started: the shim forks on its main
/// thread, and its startup time delays every rank.
pub fn run(path: &Path) -> ExitCode {
    if path.is_file() {
        monitor::run(path)
    } else {
        muster_shim::run(path, &network::Clients, python_stack::read)
    }
}
