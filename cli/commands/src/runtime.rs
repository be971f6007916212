//! The async runtime of commands that are clients of a coordinator.

use crate::exit::Failure;

/// Runs a client command.
pub fn client<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = muster_service::current_thread_runtime()?;
    let result = runtime.block_on(command);
    // Do not wait for reads of standard input or for spinners.
    runtime.shutdown_background();
    result
}
