//! Looks from time to time whether the machine's GPUs still work.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use tokio::sync::watch;
use tracing::warn;

use crate::machine::{Checkup, Gpu, Xids};

const CHECKUP: TaskKind =
    TaskKind { name: "gpu-checkup", on_stop: OnStop::Abort, on_end: OnEnd::Log };
const EVERY: Duration = Duration::from_secs(5);

/// The numbers of the GPUs that are lost or broken. One that comes back is offered again by the next agent: what is wrong with it should
/// be looked into first.
pub(super) fn lost(gpus: &[Gpu], tasks: &Tasks) -> watch::Receiver<BTreeSet<u32>> {
    let (tell, lost) = watch::channel(BTreeSet::new());
    let Some(checkup) = Checkup::of(gpus) else { return lost };
    tasks.spawn(CHECKUP, look(checkup, Xids::of(gpus), tell));
    lost
}

async fn look(
    mut checkup: Checkup,
    mut xids: Xids,
    tell: watch::Sender<BTreeSet<u32>>,
) -> Result<(), tokio::task::JoinError> {
    loop {
        tokio::time::sleep(EVERY).await;
        let ask = move || (&checkup.lost() | &xids.broken(), checkup, xids);
        let found;
        // A broken driver may not answer for long.
        (found, checkup, xids) = tokio::task::spawn_blocking(ask).await?;
        tell.send_if_modified(|known| {
            let new: Vec<u32> = found.difference(known).copied().collect();
            for gpu in &new {
                warn!(gpu, "a GPU is lost or broken; it is not offered any more");
            }
            known.extend(&new);
            !new.is_empty()
        });
    }
}
