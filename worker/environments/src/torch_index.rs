//! Checks whether PyTorch's own package index is reachable from this machine.
//!
//! That index has builds without the CUDA libraries, which take 0.2 GB instead of 3 GB on a machine
//! without a GPU. Many clusters can reach only their mirror, so the index is probed with a short
//! timeout and the result is cached. uv knows the index's address, so it does not appear in this
//! program.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_disk::{Durability, write_atomic};
use serde::{Deserialize, Serialize};

use crate::build::UvSetup;
use crate::error::Error;
use crate::progress::{Phase, Reporter};
use crate::tool::Tool;

/// The timeout of the probe. A false negative only costs disk space.
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);

/// A reachable index usually stays reachable.
const REACHABLE_TTL: Duration = Duration::from_secs(24 * 3600);

/// An unreachable index may be a temporary outage.
const UNREACHABLE_TTL: Duration = Duration::from_secs(3600);

const CACHE_FILE: &str = "torch-index.json";

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct ProbeResult {
    reachable: bool,
    /// Seconds since the Unix epoch.
    at: u64,
}

/// Returns the cached result, or probes the index.
pub(crate) fn is_reachable(
    uv: &UvSetup<'_>,
    state: &Path,
    reporter: &mut Reporter<'_>,
) -> Result<bool, Error> {
    if let Some(reachable) = cached_reachability(state, SystemTime::now()) {
        return Ok(reachable);
    }

    reporter.phase(Phase::Resolving);
    let requirements_file = state.join("torch-index.in");
    fs::write(&requirements_file, "torch\n").map_err(Error::io("write", &requirements_file))?;
    let mut variables = uv.variables.clone();
    for (name, value) in [("UV_HTTP_TIMEOUT", "5"), ("UV_HTTP_RETRIES", "0")] {
        variables.insert(name.into(), value.into());
    }

    let mut arguments: Vec<std::ffi::OsString> =
        ["pip", "compile", "--no-deps", "--refresh", "--torch-backend", "cpu", "--python"]
            .map(Into::into)
            .to_vec();
    arguments.push(uv.interpreter.program.clone().into());
    arguments.push(requirements_file.into());

    let exit = Tool {
        program: &uv.uv.program,
        arguments,
        variables: &variables,
        folder: state,
        cancel: uv.cancel,
        lock: None,
        timeout: Some(PROBE_TIMEOUT),
        confinement: None,
    }
    .run(&mut |_| reporter.tick())?;
    tracing::debug!(reachable = exit.success(), output = %exit.output, "PyTorch's index");
    cache_reachability(state, exit.success());
    Ok(exit.success())
}

/// Caches a result: for a day if the index is reachable, otherwise for an hour.
pub(crate) fn cache_reachability(state: &Path, reachable: bool) {
    let result = ProbeResult { reachable, at: unix_seconds(SystemTime::now()) };
    // If this fails, the next call probes again.
    let json = serde_json::to_vec(&result).unwrap_or_default();
    let _ = write_atomic(&state.join(CACHE_FILE), &json, Durability::Synced);
}

fn cached_reachability(state: &Path, now: SystemTime) -> Option<bool> {
    let result: ProbeResult =
        serde_json::from_slice(&fs::read(state.join(CACHE_FILE)).ok()?).ok()?;
    let ttl = if result.reachable { REACHABLE_TTL } else { UNREACHABLE_TTL };
    // Ignore a result from the future, which means that the clock was wrong.
    let age = unix_seconds(now).checked_sub(result.at)?;
    (age < ttl.as_secs()).then_some(result.reachable)
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_yes_is_trusted_for_a_day_and_a_no_for_an_hour() {
        let state = tempfile::tempdir().expect("a temporary folder");
        let now = SystemTime::now();
        assert_eq!(cached_reachability(state.path(), now), None);
        for (result, trusted) in [(true, 23 * 3600), (false, 3500)] {
            cache_reachability(state.path(), result);
            assert_eq!(
                cached_reachability(state.path(), now + Duration::from_secs(trusted)),
                Some(result)
            );
            let later = now + Duration::from_secs(trusted + 2 * 3600);
            assert_eq!(cached_reachability(state.path(), later), None);
            let before = now - Duration::from_secs(3600);
            assert_eq!(cached_reachability(state.path(), before), None);
        }
    }
}
