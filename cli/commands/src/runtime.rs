//! The async runtime of commands that are clients of a coordinator.

use std::process::ExitCode;

use crate::exit::Failure;

/// Runs a client command.
pub fn client(
    command: impl Future<Output = Result<ExitCode, Failure>>,
) -> Result<ExitCode, Failure> {
    let runtime = muster_service::current_thread_runtime()?;
    let result = runtime.block_on(command);
    // Do not wait for reads of standard input or for spinners.
    runtime.shutdown_background();
    result
}
