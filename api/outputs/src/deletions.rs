//! Folders that a rank has deleted on its node, and of which other nodes have their own part.
//!
//! A folder that is created and deleted in one start leaves no trace in a copy, so the shim logs
//! the deletion. It is the only version of [`Kind::Deleted`] that has a time.

use std::path::PathBuf;

use muster_model::Fence;
use serde::{Deserialize, Serialize};

use crate::versions::{Kind, Version};

/// The directory beside a copy with the logs. The agent creates it if deletions have to be logged.
pub const DELETIONS_DIR: &str = ".muster-deleted";

/// A line of a log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// Relative to the parent of the copy.
    pub path: PathBuf,
    pub fence: Fence,
    /// In nanoseconds since the Unix epoch.
    pub time: i64,
}

impl Deletion {
    /// The time of a deletion that applies only to what earlier starts have written.
    pub const AT_START: i64 = 1;
}

impl Version {
    pub(crate) fn is_logged_deletion(&self) -> bool {
        self.kind == Kind::Deleted && self.modified != 0
    }

    /// Whether this is known to have been written before a logged deletion.
    pub(crate) fn precedes(&self, deletion: &Self) -> bool {
        let has_time = self.modified != 0 || !matches!(self.kind, Kind::File { .. });
        let is_earlier = has_time && self.modified < deletion.modified;
        self.fence.is_some()
            && (self.fence < deletion.fence || self.fence == deletion.fence && is_earlier)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use muster_model::{Attempt, Generation};

    use super::*;
    use crate::versions::{History, Versions, choose};
    use crate::{Area, Held, Location, NodeListing, combine};

    fn copy(node: &str, generation: u32, entries: &[(&str, Kind, i64)]) -> Versions {
        let fence = Fence { attempt: Attempt(1), generation: Generation(generation) };
        let history = History { last_start: Some(fence), node: node.into(), ..History::default() };
        let version = |(path, kind, time): &(&str, Kind, i64)| {
            (path.into(), history.version(Path::new(path), kind.clone(), *time))
        };
        Versions(entries.iter().map(version).collect())
    }

    fn listing(copy: &Versions) -> NodeListing {
        let held = |(path, version): (&PathBuf, &Version)| Held {
            location: Location { area: Area::Folder, path: path.clone() },
            version: version.clone(),
            is_sent: false,
            mode: 0,
        };
        NodeListing { entries: copy.0.iter().map(held).collect(), ..NodeListing::default() }
    }

    #[test]
    fn a_deleted_folder_is_gone_unless_another_node_has_written_to_it_since() {
        let file = Kind::File { size: 1 };
        let shards = [("a", Kind::Directory, 0), ("a/1", file.clone(), 10), ("a/2", file, 20)];
        let other = copy("other", 2, &shards);
        let start = Deletion::AT_START;
        for (generation, time, remaining, unseen) in
            [(2, 30, 0, 3), (2, 15, 3, 0), (1, 30, 3, 0), (2, start, 3, 0), (3, start, 0, 0)]
        {
            let first = copy("first", generation, &[("a", Kind::Deleted, time)]);
            let combined = combine(&[listing(&first), listing(&other)]);
            assert_eq!((combined.outputs.len(), combined.remains.len()), (remaining, unseen));
            let chosen = choose(&[&first, &other], &[]).into_values();
            assert_eq!(chosen.filter(|it| it.version.kind != Kind::Deleted).count(), remaining);
        }

        // A restart has given the first node one of the files, so the program has deleted that.
        let first = copy("first", 3, &[("a", Kind::Deleted, 30), ("a/1", Kind::Deleted, 0)]);
        let remains = combine(&[listing(&first), listing(&other)]).remains;
        assert_eq!(Vec::from_iter(remains.iter().map(|it| &it.location.path)), [Path::new("a/2")]);
    }
}
