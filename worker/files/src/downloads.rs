//! Brings what a replica mounts to its node, and gives up if that would keep GPUs idle.

use std::sync::Arc;
use std::time::Duration;

use muster_model::downloads::DownloadMode;
use muster_model::{LaunchSpec, StartFailure};
use muster_models::{CacheLock, InPlaceModel};
use muster_shim::Failure;

use super::merge::claims;
use super::models;
use super::shared::{Key, Shared};
use crate::rights::ReplicaAccount;

/// A shorter download is not worth another wait in the queue.
const MAX_IDLE_TIME: Duration = Duration::from_secs(5);

/// Like [`models::provide`], but also for the claims that other nodes have.
pub(crate) async fn provide(
    shared: &Arc<Shared>,
    key: Key,
    mut spec: LaunchSpec,
    mut chosen: Option<&mut ReplicaAccount>,
    variables: Vec<(String, String)>,
    in_place: &mut Vec<InPlaceModel>,
) -> Result<(LaunchSpec, Vec<CacheLock>), Failure> {
    // A standby is used only for an equal specification, so what varies between starts is removed.
    let mode = std::mem::take(&mut spec.downloads.mode);
    let providing = async {
        let copies = claims::provide(shared, key, &mut spec).await?;
        if let Some(chosen) = &mut chosen {
            chosen.cached_paths.extend(copies.iter().map(|copy| copy.files().to_owned()));
        }
        if !muster_models::is_needed(&spec.role.pod) {
            spec.downloads.pins.clear();
        }
        let (mut spec, mut leases) =
            models::provide(shared, key, spec, chosen, variables, in_place).await?;
        spec.downloads.holder = None;
        leases.extend(copies);
        Ok((spec, leases))
    };
    if mode != DownloadMode::MayRelease {
        return providing.await;
    }
    tokio::time::timeout(MAX_IDLE_TIME, providing).await.unwrap_or_else(|_| {
        let failure = Failure::transient("its node has yet to download what it mounts");
        Err(Failure { cause: Some(StartFailure::NeedsDownload), ..failure })
    })
}
