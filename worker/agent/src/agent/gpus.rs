//! Waits for the machine's GPUs to become usable, and then checks their health periodically.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use tokio::sync::watch;
use tokio::task::{JoinError, spawn_blocking};
use tracing::{info, warn};

use crate::machine::{self, FatalXids, GpuMonitor, Machine, Overrides, XidMonitor};

const HEALTH_CHECK: TaskKind =
    TaskKind { name: "gpu-checkup", on_stop: OnStop::Abort, on_end: OnEnd::Log };
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// What is needed to detect the machine again and to judge its GPUs.
pub(super) struct GpuSettings {
    pub(super) data: PathBuf,
    pub(super) overrides: Overrides,
    pub(super) fatal_xids: FatalXids,
}

/// The current state of the machine's GPUs.
pub(super) struct GpuWatch {
    /// Changes at most once, when the GPUs of a machine that had none become usable.
    pub(super) machine: watch::Receiver<Machine>,
    /// The indices of lost or broken GPUs. A GPU that recovers is offered again only after the
    /// agent restarts, so that its fault can be investigated first.
    pub(super) lost: watch::Receiver<BTreeSet<u32>>,
    /// Set once the machine has GPUs.
    pub(super) monitor: Arc<OnceLock<GpuMonitor>>,
}

impl GpuWatch {
    pub(super) fn start(machine: Machine, settings: GpuSettings, tasks: &Tasks) -> Self {
        let shared_monitor = Arc::new(OnceLock::new());
        let xids = start_monitors(&machine, &settings, &shared_monitor);
        let (machine_sender, machine) = watch::channel(machine);
        let (lost_sender, lost) = watch::channel(BTreeSet::new());
        let monitor = Arc::clone(&shared_monitor);
        tasks.spawn(HEALTH_CHECK, async move {
            let xids = match xids {
                Some(xids) => xids,
                None => wait_for_gpus(settings, &monitor, &machine_sender).await?,
            };
            check_periodically(monitor, xids, lost_sender).await
        });
        Self { machine, lost, monitor: shared_monitor }
    }
}

/// Fills `monitor` and starts to collect XIDs. Returns `None` if the machine has no GPUs.
fn start_monitors(
    machine: &Machine,
    settings: &GpuSettings,
    monitor: &OnceLock<GpuMonitor>,
) -> Option<XidMonitor> {
    let new_monitor = GpuMonitor::new(&machine.gpus)?;
    Some(XidMonitor::new(monitor.get_or_init(|| new_monitor), settings.fatal_xids.clone()))
}

/// Polls the driver, which may be installed, loaded or connected to its fabric after the agent has
/// started.
async fn wait_for_gpus(
    settings: GpuSettings,
    monitor: &Arc<OnceLock<GpuMonitor>>,
    sender: &watch::Sender<Machine>,
) -> Result<XidMonitor, JoinError> {
    while !spawn_blocking(machine::has_usable_gpus).await? {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    let monitor = Arc::clone(monitor);
    let detect = move || {
        let machine = machine::detect(&settings.data, &settings.overrides).ok()?;
        Some((start_monitors(&machine, &settings, &monitor)?, machine))
    };
    // The agent's `CUDA_VISIBLE_DEVICES` may hide all GPUs, and that does not change.
    let Some((xids, machine)) = spawn_blocking(detect).await? else {
        return std::future::pending().await;
    };
    info!(gpus = machine.gpus.len(), "the GPUs have become usable");
    sender.send_replace(machine);
    Ok(xids)
}

async fn check_periodically(
    monitor: Arc<OnceLock<GpuMonitor>>,
    mut xids: XidMonitor,
    sender: watch::Sender<BTreeSet<u32>>,
) -> Result<(), JoinError> {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let monitor = Arc::clone(&monitor);
        let known = sender.borrow().clone();
        let check = move || {
            let mut broken = &xids.broken() - &known;
            for (gpu, fault) in monitor.get().into_iter().flat_map(|gpus| gpus.faults(&known)) {
                warn!(gpu, %fault, "a GPU has failed");
                broken.insert(gpu);
            }
            (broken, xids)
        };
        let broken;
        // A broken driver may block for a long time.
        (broken, xids) = spawn_blocking(check).await?;
        if !broken.is_empty() {
            warn!(gpus = ?broken, "GPUs are not offered any more; stop the agent, reset their \
                cards with `nvidia-smi -r`, and start the agent");
            sender.send_modify(|known| known.extend(broken));
        }
    }
}
