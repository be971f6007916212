//! Periodic health check of the machine's GPUs.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use tokio::sync::watch;
use tracing::warn;

use crate::machine::{Gpu, GpuMonitor, XidMonitor};

const HEALTH_CHECK: TaskKind =
    TaskKind { name: "gpu-checkup", on_stop: OnStop::Abort, on_end: OnEnd::Log };
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the health check and returns the indices of lost or broken GPUs. A GPU that recovers is
/// offered again only after the agent restarts, so that its fault can be investigated first.
pub(super) fn watch_lost(gpus: &[Gpu], tasks: &Tasks) -> watch::Receiver<BTreeSet<u32>> {
    let (sender, lost) = watch::channel(BTreeSet::new());
    let Some(monitor) = GpuMonitor::new(gpus) else { return lost };
    tasks.spawn(HEALTH_CHECK, check_periodically(monitor, XidMonitor::new(gpus), sender));
    lost
}

async fn check_periodically(
    mut monitor: GpuMonitor,
    mut xids: XidMonitor,
    sender: watch::Sender<BTreeSet<u32>>,
) -> Result<(), tokio::task::JoinError> {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let check = move || (&monitor.lost() | &xids.broken(), monitor, xids);
        let found;
        // A broken driver may block for a long time.
        (found, monitor, xids) = tokio::task::spawn_blocking(check).await?;
        sender.send_if_modified(|known| {
            let new: Vec<u32> = found.difference(known).copied().collect();
            for gpu in &new {
                warn!(gpu, "a GPU is lost or broken; it is not offered any more");
            }
            known.extend(&new);
            !new.is_empty()
        });
    }
}
