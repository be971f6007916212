//! Cleans up after a replica whose shim was killed: kills its remaining processes and records its
//! exit.

use std::path::Path;
use std::time::{Duration, Instant};

use muster_engine::Engine;
use muster_model::{Exit, ExitStatus};
use muster_shim::machine::cgroup::Groups;
use muster_shim::machine::processes;
use muster_shim::record::{self, EXIT_FILE, ExitRecord, Launch, SHIM_FILE, ShimProcess};

/// Timeout for each cleanup step. A process that takes longer to die is hung in the kernel.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(20);

const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The number of consecutive rounds that must find no process; see [`processes::kill_marked`].
const QUIET_ROUNDS: u32 = 2;

/// The result of a sweep.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SweepResult {
    pub(super) exit: Exit,
    /// Whether processes were left that could not be killed.
    pub(super) leftovers: bool,
}

/// Kills all processes of a replica whose shim is dead or unresponsive, and returns its exit.
/// `after_stop` is true if the replica had been ordered to stop, so that the exit is not its fault.
pub(super) async fn sweep(directory: &Path, launch: &Launch, after_stop: bool) -> SweepResult {
    if let Ok(Some(shim)) = record::read::<ShimProcess>(directory, SHIM_FILE) {
        processes::kill_if_started_at(shim.pid, shim.started);
    }
    let mut clean = kill_all(&launch.groups, &launch.marker).await;
    if !launch.engines().is_empty() {
        // A container's monitor may have been about to start it. Only the engine can prevent that.
        remove_containers(directory, launch).await;
        clean = kill_all(&launch.groups, &launch.marker).await;
    }
    // The shim may have written its exit record just before it died.
    let written = record::read::<ExitRecord>(directory, EXIT_FILE).ok().flatten();
    let exit = written.map(|record| record.exit).unwrap_or_else(|| {
        let exit = Exit { status: ExitStatus::Lost, after_stop, message: None };
        let record = ExitRecord::new(exit.clone());
        if let Err(error) = record::write(directory, EXIT_FILE, &record) {
            tracing::warn!(
                directory = %directory.display(),
                %error,
                "cannot record that a replica is lost"
            );
        }
        exit
    });
    SweepResult { exit, leftovers: !clean }
}

/// Asks the engines to remove the remaining containers of a replica.
pub(super) async fn remove_containers(directory: &Path, launch: &Launch) {
    let replica = directory.file_name().unwrap_or_default().to_string_lossy();
    for socket in launch.engines() {
        let removed = async { Engine::connect(socket).await?.remove_all(&replica).await };
        let removed = tokio::time::timeout(CLEANUP_TIMEOUT, removed).await;
        let failure = removed.map_or(Some("it takes too long".to_owned()), |removed| {
            removed.err().map(|failure| failure.reason)
        });
        if let Some(why) = failure {
            tracing::warn!(%replica, %why, "containers may be left");
        }
    }
}

async fn kill_all(groups: &Groups, marker: &str) -> bool {
    let deadline = Instant::now() + CLEANUP_TIMEOUT;
    let mut quiet = 0;
    loop {
        let groups = groups.clone();
        let marker = marker.to_owned();
        let round = tokio::task::spawn_blocking(move || {
            if !groups.is_empty() {
                groups.kill();
            }
            processes::kill_marked(&marker) == 0 && groups.is_empty()
        });
        // Even inspecting a process that hangs in the kernel may block.
        let remaining = deadline.saturating_duration_since(Instant::now());
        let Ok(round) = tokio::time::timeout(remaining, round).await else { return false };
        quiet = if round.unwrap_or(false) { quiet + 1 } else { 0 };
        if quiet == QUIET_ROUNDS {
            return true;
        }
        if Instant::now() >= deadline {
            return false;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Removes control groups. They can be busy for a moment after their last process has died.
pub(super) async fn remove_groups(groups: Groups) {
    let deadline = Instant::now() + CLEANUP_TIMEOUT;
    loop {
        let attempt = groups.clone();
        let removed = tokio::task::spawn_blocking(move || attempt.remove()).await;
        if removed.unwrap_or(true) || Instant::now() >= deadline {
            return;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
