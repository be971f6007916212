//! The records of the shims that other programs than the agent read.

use std::io;
use std::path::Path;

use muster_privileges::untrusted;
use serde::{Deserialize, Serialize};

/// The [`ShimProcess`] record.
pub const SHIM_FILE: &str = "shim.json";
/// A file in the agent's directory on which each shim has a shared lock. Unlike a process or a
/// socket, that is visible to other machines that mount the directory.
pub const SHIMS_LOCK: &str = "shims.lock";
/// How the replica has ended.
pub const EXIT_FILE: &str = "exit.json";
/// Far more than a launch specification, which fits into one message of the coordinator.
const MAX_RECORD_BYTES: u64 = 256 << 20;

/// The shim's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShimProcess {
    pub pid: i32,
    /// The start time in clock ticks since boot.
    pub started: u64,
}

/// Reads a file; `Ok(None)` if it does not exist.
///
/// # Errors
/// When it cannot be read, or holds something else.
pub fn read<T: for<'de> Deserialize<'de>>(directory: &Path, name: &str) -> io::Result<Option<T>> {
    let path = directory.join(name);
    let bytes = match untrusted::read(&path, MAX_RECORD_BYTES) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    serde_json::from_slice(&bytes).map(Some).map_err(|error| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display()))
    })
}
