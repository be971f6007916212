//! Explains a failed installation in a job that did not get the credentials of the node's package
//! index.

use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use muster_agent_core::launch::PrivateIndex;
use muster_privileges::untrusted;
use muster_shim::record::Launch;

/// How much of the end of a log is searched.
const TAIL_BYTES: u64 = 64 << 10;

/// What pip and uv print when they cannot get a package. Neither has an exit code for it.
const INSTALLER_ERRORS: [&str; 4] =
    ["No matching distribution", "User for ", "Failed to fetch", "No solution found"];

/// Returns the hint for a replica that has failed, if its log shows a failed installation.
pub(super) fn explain_failure(indexes: &[PrivateIndex], launch: &Launch) -> Option<String> {
    let own = &launch.spec.role.pod.main_container().env;
    let index = indexes.iter().find(|index| own.iter().all(|set| set.name != index.variable))?;

    let tail = read_tail(&launch.log.file).ok()?;
    INSTALLER_ERRORS.iter().any(|error| tail.contains(error)).then(|| index.to_string())
}

fn read_tail(log: &Path) -> io::Result<String> {
    let mut file = untrusted::open(log)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
