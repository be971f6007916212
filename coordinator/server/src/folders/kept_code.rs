//! The code of the runs that the cluster keeps. It is protected from eviction, backed up, copied to
//! every member, and taken back from the nodes after a restore.

use std::collections::HashSet;
use std::sync::Arc;

use muster_blobs::Source;
use muster_folders::{Arrivals, Digest, Store, fetch};
use muster_model::JobId;
use muster_run_records::record::code_of;
use muster_state::{State, Tables};
use tokio::task::spawn_blocking;
use tracing::debug;

use crate::caches::folders_limit;

/// A larger folder was sent with data in it, and stays only while the store has room.
const MAX_FOLDER_BYTES: u64 = 100_000_000;
const MAX_TOTAL_BYTES: u64 = 2_000_000_000;
/// On a small disk, the limit is this share of that of the store.
const MAX_PERCENT_OF_STORE: u64 = 25;
/// A member copies this many folders before it looks for those that jobs are waiting for.
const COPIES_PER_ROUND: usize = 100;

/// Returns the code of a job.
pub(crate) fn of_run(state: &State, id: JobId) -> Option<Digest> {
    // The unpacked job is dropped with this copy of the state.
    let state = state.clone();
    code_of(&state, state.job(id)?)?.parse().ok()
}

/// Returns the code of all runs, each folder once and the newest first. Blocks.
pub(crate) fn of_runs(state: &State) -> Vec<Digest> {
    let mut seen = HashSet::new();
    let runs = state.tables().provenances.iter().rev();
    runs.filter_map(|(id, _)| of_run(state, *id)).filter(|code| seen.insert(*code)).collect()
}

/// The code that a store has, within the limits.
#[derive(Debug, Default)]
pub(crate) struct KeptCode {
    pub(crate) folders: HashSet<Digest>,
    /// The parts of these folders, including their lists.
    pub(crate) parts: HashSet<Digest>,
    pub(crate) bytes: u64,
}

impl KeptCode {
    /// Reads the list of every run. Blocks.
    pub(crate) fn find(state: &State, store: &Store) -> Self {
        let share = folders_limit(store.root()).map(|limit| limit / 100 * MAX_PERCENT_OF_STORE);
        Self::select(of_runs(state), store, share.unwrap_or(u64::MAX).min(MAX_TOTAL_BYTES))
    }

    fn select(folders: Vec<Digest>, store: &Store, limit: u64) -> Self {
        let mut kept = Self::default();
        for folder in folders {
            let Ok(Some(list)) = store.list(folder) else { continue };
            if list.parts().map(|(_, size)| size).sum::<u64>() > MAX_FOLDER_BYTES {
                continue;
            }
            let list_size = store.part_path(folder).metadata().map_or(0, |file| file.len());
            let parts = list.parts().chain([(folder, list_size)]);
            let added: HashSet<_> = parts.filter(|(part, _)| !kept.parts.contains(part)).collect();
            let bytes = kept.bytes + added.iter().map(|(_, size)| size).sum::<u64>();
            if bytes <= limit {
                kept.folders.insert(folder);
                kept.parts.extend(added.into_iter().map(|(part, _)| part));
                kept.bytes = bytes;
            }
        }
        kept
    }
}

/// Copies the code of runs to this member, so that it outlives the leader.
#[derive(Default)]
pub(super) struct CodeCopier {
    /// The state whose runs have been added to `waiting`.
    seen: Tables,
    waiting: Vec<JobId>,
}

impl CodeCopier {
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Tries once to fetch the code of runs that are new or have changed, the newest first. Only a
    /// leader evicts to make room, so a follower with a full store fetches none.
    pub(super) async fn copy(
        &mut self,
        state: Arc<State>,
        store: &Store,
        arrivals: &Arrivals,
        sources: &[Arc<dyn Source>],
    ) {
        self.waiting.extend(state.tables().provenances.changed_since(&self.seen.provenances));
        self.seen.provenances = state.tables().provenances.clone();
        let runs = self.waiting.split_off(self.waiting.len().saturating_sub(COPIES_PER_ROUND));

        let own = store.clone();
        let wanted = spawn_blocking(move || {
            let code = runs.into_iter().filter_map(|id| of_run(&state, id));
            let wanted: HashSet<_> = code.filter(|code| !own.part_path(*code).exists()).collect();
            (!wanted.is_empty() && has_room(&own)).then_some(wanted)
        });
        for folder in wanted.await.ok().flatten().unwrap_or_default() {
            if let Err(error) = fetch(store, arrivals, folder, sources).await {
                debug!(%folder, %error, "cannot copy the code of a run");
            }
        }
    }
}

/// Whether the store is below its limit. Blocks.
pub(super) fn has_room(store: &Store) -> bool {
    folders_limit(store.root()).is_some_and(|limit| muster_disk::usage(store.root()) < limit)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use muster_folders::FolderWriter;

    use super::*;

    #[test]
    fn shared_parts_count_once_and_code_beyond_the_limit_is_not_held() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path()).unwrap();
        let folder = |own: &[u8]| {
            let mut writer = FolderWriter::new(&store).unwrap();
            for (name, bytes) in [("shared", &[0; 10_000][..]), ("own", own)] {
                let (content, _) = writer.store(Path::new(name), bytes).unwrap();
                writer.insert(name.into(), content, 0o644);
            }
            writer.finish().unwrap()
        };
        let folders = [folder(&[1; 1000]), folder(&[2; 5000]), folder(&[3; 1000])];
        let kept = KeptCode::select(folders.to_vec(), &store, 13_000);
        assert_eq!(kept.folders, [folders[0], folders[2]].into());
    }
}
