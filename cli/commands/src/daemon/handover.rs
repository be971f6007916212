//! Passes a data directory in a shared home from an idle daemon to another machine.
//!
//! A command on a login node, such as `muster data add`, starts a daemon that would keep the
//! directory for minutes. It listens only on loopback, so a Slurm job asks it with a file.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use super::{Endpoint, host};
use crate::output::print_message;

const REQUEST_FILE: &str = "handover-request";
/// How often a daemon looks for a request.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a daemon may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until another machine asks for the directory.
pub async fn requested(data: &Path) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if has_file(data, REQUEST_FILE) {
            return;
        }
    }
}

/// Lists the directory, because NFS caches for a minute whether a name exists.
fn has_file(data: &Path, name: &str) -> bool {
    fs::read_dir(data).is_ok_and(|files| files.flatten().any(|file| file.file_name() == name))
}

/// Asks a daemon that a command has started on another machine, outside of Slurm, to stop if it has
/// no work, and waits for that.
pub(crate) fn request(data: &Path) {
    let may_stop =
        Endpoint::read(data).is_some_and(|it| it.is_implicit() && it.slurm_job.is_none());
    let (Some(other), true) = (host::other_name(data), may_stop) else { return };

    let request = data.join(REQUEST_FILE);
    let has_stopped = || !has_file(data, super::ENDPOINT_FILE) && host::require_local(data).is_ok();
    if fs::write(&request, "").is_ok() {
        let started = Instant::now();
        while !has_stopped() && started.elapsed() < STOP_TIMEOUT {
            std::thread::park_timeout(POLL_INTERVAL);
        }
        // Another job may have removed it.
        let _ = fs::remove_file(request);
    }
    if !has_stopped() {
        print_message(format!(
            "warning: Muster on {other} has not given up {}, so what is stored there may not be \
             found; run `muster down` there",
            data.display()
        ));
    }
}
