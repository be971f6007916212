//! Runs asynchronous code from threads that have no Tokio runtime.

use std::io;

use tokio::runtime::{Builder, Runtime};

/// Builds a single-threaded runtime, for callers that need more control than [`block_on`] gives.
pub fn current_thread_runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// Runs a future to completion on this thread, and waits for the blocking tasks that it started.
///
/// Fails only if the runtime cannot be created, for example when file descriptors run out.
pub fn block_on<F: Future>(future: F) -> io::Result<F::Output> {
    Ok(current_thread_runtime()?.block_on(future))
}
