//! Decides between a file of the user and the versions that a resuming job has written at its path.
//!
//! As in a shared folder, the later write counts. A fetched file has the time of its original, so
//! it never replaces what the job wrote afterwards. All times are in nanoseconds.

use std::ffi::OsString;

use crate::listing::Output;
use crate::versions::Kind;

/// An editor may rename a file this long after writing it.
const MAX_RENAME_DELAY: u64 = 1_000_000_000;

/// An entry of the user's folder.
#[derive(Debug, Clone)]
pub struct UserFile {
    pub kind: UserFileKind,
    /// When it appeared or last changed, by the user's clock.
    pub changed: i64,
}

/// The entries that can be outdated.
#[derive(Debug, Clone)]
pub enum UserFileKind {
    File {
        modified: i64,
    },
    /// A link from a download, with its target. It has no time of its own.
    FetchedLink(OsString),
}

impl UserFile {
    /// Whether it has appeared or changed since the job was `submitted`, and the job has a later
    /// version. `clock_offsets` says how far each node's clock is ahead of the user's.
    pub fn is_outdated(&self, versions: &[Output], submitted: i64, clock_offsets: &[i64]) -> bool {
        let Some(latest) = versions.iter().max_by_key(|version| version.modified) else {
            return false;
        };
        let offset = latest.nodes.first().map_or(0, |node| clock_offsets[*node]);
        if self.changed.saturating_add(offset) < submitted {
            return false;
        }

        let mut modified = match &self.kind {
            UserFileKind::File { modified } => *modified,
            UserFileKind::FetchedLink(target) => {
                return !matches!(&versions[0].kind, Kind::Link(own) if own == target);
            }
        };
        if modified == latest.modified {
            // A copy of one rank's version must not replace those of the others.
            return latest.modified != 0 && versions.len() > 1;
        }

        // Unlike an edit, a fetched file already has a time from the node's clock.
        if modified.abs_diff(self.changed) < MAX_RENAME_DELAY {
            modified = modified.saturating_add(offset);
        }
        latest.modified != 0 && modified < latest.modified
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listing::{Area, Location};

    const MINUTE: i64 = 60_000_000_000;

    #[test]
    fn the_later_write_counts_whatever_the_users_clock_says() {
        // The job was submitted in minute 100, and wrote the file in minutes 110 and 120.
        let versions = [Output {
            location: Location { area: Area::Folder, path: "model".into() },
            kind: Kind::File { size: 1 },
            mode: 0o644,
            generation: None,
            modified: 120 * MINUTE,
            is_sent: false,
            nodes: vec![0],
        }];
        for offset in [-60, -3, 0, 3, 60] {
            let is_outdated = |modified: i64, changed: i64| {
                let kind = UserFileKind::File { modified: modified * MINUTE };
                let file = UserFile { kind, changed: changed * MINUTE };
                file.is_outdated(&versions, 100 * MINUTE, &[offset * MINUTE])
            };
            for (edited, expected) in [(99, false), (119, true), (121, false)] {
                assert_eq!(is_outdated(edited - offset, edited - offset), expected, "{offset}");
            }
            assert!(is_outdated(110, 125 - offset), "a copy of the first version");
            assert!(!is_outdated(120, 125 - offset), "a copy of the last version");
        }
    }
}
