//! What made a run, beyond its manifest.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The variable from which numerical libraries take their number of threads.
pub const THREADS_VARIABLE: &str = "OMP_NUM_THREADS";
/// How the name of the Secret begins that `muster run --secret VARIABLE` creates.
const OWN_SECRET_PREFIX: &str = "run-";

/// What the main container of a rank has found on its node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Software {
    pub source: SoftwareSource,
    /// `None` if no Python was found, or its packages cannot be listed.
    pub python: Option<Python>,
    /// The value of [`THREADS_VARIABLE`].
    pub threads: Option<u32>,
}

/// Where the programs of a container come from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SoftwareSource {
    /// The node's own programs, or the user's environment there.
    #[default]
    Host,
    /// An environment that Muster has built.
    Built,
    Image,
}

/// An installation of Python.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Python {
    /// Such as `3.12.4`, or `3.12` if the installation does not say more.
    pub version: String,
    /// The versions of the packages, by their normalized names.
    pub packages: BTreeMap<String, String>,
    /// The packages that may not be in an index.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub origins: BTreeMap<String, PackageOrigin>,
}

/// How a package was installed, if not with its environment from an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PackageOrigin {
    /// From a folder, a file or a repository, or by the system's package manager.
    Direct,
    /// By the job itself, or from its sent folder.
    Job,
}

/// The paths of a project that are not part of its recorded code.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftOut {
    pub paths: Vec<String>,
    /// How many further ones there are.
    pub more: u64,
}

impl LeftOut {
    /// Names up to `limit` of the paths. Returns `None` if there are none.
    pub fn describe(&self, limit: usize) -> Option<String> {
        let (shown, others) = self.paths.split_at(self.paths.len().min(limit));
        let paths = format!("the project's {}", shown.join(", "));
        match self.more.saturating_add(others.len() as u64) {
            0 if shown.is_empty() => None,
            0 => Some(paths),
            more => Some(format!("{paths} and {more} more paths")),
        }
    }
}

/// Whether the code of a run can be read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Code {
    /// The digest of its folder.
    Stored(String),
    NotRecorded,
    Expired,
    /// The caller may see the run, but not its files.
    Forbidden,
}

/// The code of a run cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("the code of {run} {reason}")]
pub struct UnreadableCode {
    run: String,
    reason: &'static str,
}

impl Code {
    /// Returns the digest of the code of the run with this name.
    ///
    /// # Errors
    /// If the code cannot be read.
    pub fn digest(&self, run: &str) -> Result<&str, UnreadableCode> {
        let reason = match self {
            Self::Stored(digest) => return Ok(digest),
            Self::NotRecorded => "was not recorded",
            Self::Expired => {
                "is missing: it has expired from the coordinator's folder store, or was lost in a \
                 restore"
            }
            Self::Forbidden => "can be read only by those who may copy its files",
        };
        Err(UnreadableCode { run: run.to_owned(), reason })
    }
}

/// Everything that is needed to repeat a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunRecord {
    /// The name with the number of the run, such as `train@1`.
    pub name: String,
    pub manifest: Value,
    pub code: Code,
    /// The git commit, followed by `-dirty` if tracked files were edited.
    pub commit: Option<String>,
    pub left_out: LeftOut,
    pub software: Option<Software>,
    /// The name of the container that `software` describes.
    pub container: String,
    /// Whether all containers of the job have the same environment.
    pub has_one_environment: bool,
    /// The address that is mounted at each path, with the number of its version or run. It is
    /// `None` for the outputs of a job that has been deleted.
    pub mounts: BTreeMap<String, Option<String>>,
    /// The versions of data sets and models among the `mounts`.
    #[serde(default)]
    pub versions: BTreeMap<String, MountedVersion>,
    /// The inputs whose contents Muster does not know, each as a phrase.
    pub unrecorded: Vec<String>,
}

/// The identity of the files that a run has mounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountedVersion {
    pub digest: String,
    /// Whether its address names other files now, because `--forget` has freed its number.
    pub is_number_reused: bool,
}

/// Whether a Secret holds the variables of one job's `--secret`.
pub fn is_own_secret(name: &str) -> bool {
    let id = name.strip_prefix(OWN_SECRET_PREFIX);
    id.is_some_and(|id| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
