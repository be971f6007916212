//! Asks the agent of a data directory to drain its node and exit, as before a shutdown.

use std::io;
use std::path::Path;

use muster_disk::{Durability, parse_optional, write_reserved};
use muster_host::processes::{signal_if_started_at, start_ticks, wait_for_exit};
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

use super::{has_agent, host};

/// Names the process that handles the signal.
const PROCESS_FILE: &str = "agent-process.json";

/// Records this process as the agent of a directory. The future ends once `request` has been
/// called and `drained`, which is first polled then, has ended.
pub fn serve<D: Future>(data: &Path, drained: D) -> io::Result<impl Future<Output = ()> + use<D>> {
    let mut requests = signal(SignalKind::user_defined1())?;
    if let Err(error) = record_process(data) {
        warn!(%error, "the agent's process cannot be recorded");
    }

    Ok(async move {
        requests.recv().await;
        info!("draining the node for a shutdown");
        drained.await;
    })
}

fn record_process(data: &Path) -> io::Result<()> {
    let pid = std::process::id().cast_signed();
    let started = start_ticks(pid).ok_or(io::ErrorKind::NotFound)?;
    let process = serde_json::to_vec(&(pid, started))?;
    write_reserved(&data.join(PROCESS_FILE), &process, Durability::Buffered)?;
    host::create_shims_lock(data)
}

/// Waits until the agent has exited. An agent that is still starting stays.
pub(crate) fn request(data: &Path) -> io::Result<()> {
    let file = data.join(PROCESS_FILE);
    if has_agent(data)
        && let Some((pid, started)) = parse_optional(&file, |bytes| serde_json::from_slice(bytes))?
        && let Some(agent) = signal_if_started_at(pid, started, Signal::USR1)
    {
        wait_for_exit(&agent)?;
    }
    Ok(())
}
