//! The classes of the entries in a workspace. Each reader of a workspace selects among them.

use std::ffi::OsStr;
use std::path::Path;

use muster_model::CheckpointId;

/// Entries that mark a directory as an environment or a cache.
pub const CACHE_MARKERS: [&str; 3] = ["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG"];
/// The directory of a workspace to which a node copies a job's files before a restart.
pub const RESTART_COPIES: &str = ".muster-saved";
/// Starts the name of an unfinished checkpoint, and of the link that it leaves once it is complete.
const STAGING_PREFIX: &str = ".staging-step-";
/// Muster's own directories, and the module's unfinished checkpoints.
const INTERNAL_PREFIXES: [&str; 3] = [".muster-", STAGING_PREFIX, ".unused-step-"];

/// What a directory holds. An entry has the highest class of the directories above it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    Ordinary,
    /// A checkpoint that the Python module has completed.
    Checkpoint,
    /// Files that Muster has set aside, or is still writing.
    Internal,
    /// An environment or a cache, which is valid only on its node.
    Cache,
    /// Compiled Python modules, which Python regenerates, and the logs of deletions.
    Bytecode,
}

impl Class {
    /// Classifies a directory. `has_entry` tells whether it has an entry of a name.
    pub fn of_directory(name: &OsStr, has_entry: impl Fn(&str) -> bool) -> Self {
        let has_prefix = |prefix: &&str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
        if name == "__pycache__" || name == crate::DELETIONS_DIR {
            Self::Bytecode
        } else if name == "node_modules" || CACHE_MARKERS.into_iter().any(has_entry) {
            Self::Cache
        } else if INTERNAL_PREFIXES.iter().any(has_prefix) {
            Self::Internal
        } else if name.to_str().and_then(CheckpointId::of_folder).is_some() {
            Self::Checkpoint
        } else {
            Self::Ordinary
        }
    }

    /// Whether what a job writes here is listed, fetched, and protected from expiry.
    pub fn is_output(self) -> bool {
        self != Self::Bytecode
    }

    /// Whether the nodes of a restarting gang give it to each other.
    pub fn is_merged(self) -> bool {
        self == Self::Ordinary
    }

    /// Whether tools create it, and can do so again.
    pub fn is_generated(self) -> bool {
        self >= Self::Cache
    }
}

/// Whether a file is one of Muster's records about the files beside it. It is copied with them,
/// because they need it, but is not shown as something that the job has written.
pub fn is_bookkeeping(path: &Path) -> bool {
    let names: Vec<&str> = path.iter().map(|name| name.to_str().unwrap_or_default()).collect();
    let is_in_checkpoint =
        |pair: &[&str]| pair[1] == ".muster" && CheckpointId::of_folder(pair[0]).is_some();
    matches!(
        names[..],
        [.., RESTART_COPIES, ".gitignore"] | [.., RESTART_COPIES, _, "lock" | "snapshots.json"]
    ) || names.last().is_some_and(|name| name.starts_with(STAGING_PREFIX))
        || names.windows(2).any(is_in_checkpoint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_bookkeeping_and_the_files_that_they_describe_are_not() {
        for (path, expected) in [
            (".muster-saved/.gitignore", true),
            (".muster-saved/train-1/snapshots.json", true),
            (".muster-saved/train-1/before-2/lock", false),
            ("checkpoints/step-00000002-g1/.muster/0.json", true),
            ("checkpoints/.staging-step-00000002-g1", true),
            ("checkpoints/.staging-step-00000003-g1/shard-0", false),
            (".muster/notes", false),
        ] {
            assert_eq!(is_bookkeeping(Path::new(path)), expected, "{path}");
        }
    }
}
