//! Copies the code of recent runs to this member, so that it outlives the leader.

use std::collections::HashSet;
use std::sync::Arc;

use muster_blobs::Source;
use muster_folders::{Arrivals, Digest, Store, fetch};
use muster_state::State;
use tokio::task::spawn_blocking;
use tracing::debug;

use crate::caches::folders_limit;

/// A member that starts looks at the code of this many runs.
const RECENT_RUNS: usize = 200;
/// Most trials and steps have no code, and the search is repeated every second.
const MAX_SEARCHED: usize = 2000;

pub(super) fn recent(state: &State) -> HashSet<Digest> {
    let records = state.tables().provenances.iter().rev().take(MAX_SEARCHED);
    records.filter_map(|(_, record)| record.code.as_ref()?.parse().ok()).take(RECENT_RUNS).collect()
}

/// Tries once to fetch a folder, which may have expired. Only a leader evicts, so a follower with
/// a full store does not fetch it.
pub(super) async fn copy(
    store: &Store,
    arrivals: &Arrivals,
    folder: Digest,
    sources: &[Arc<dyn Source>],
) {
    let own = store.clone();
    let is_wanted = spawn_blocking(move || {
        let has_room = |limit| muster_disk::usage(own.root()) < limit;
        !own.part_path(folder).exists() && folders_limit(own.root()).is_some_and(has_room)
    });
    if is_wanted.await.unwrap_or(false)
        && let Err(error) = fetch(store, arrivals, folder, sources).await
    {
        debug!(%folder, %error, "cannot copy the code of a run");
    }
}
