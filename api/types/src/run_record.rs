//! What made a run, beyond its manifest.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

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
    /// Only a node's report has these. They are stored apart, because fewer users may read them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<ParsedSettings>,
}

/// The values that a program has got from its parser, without secrets. Nested names have dots.
pub type ParsedSettings = BTreeMap<String, Value>;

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
    /// The editable installs, each with the folders from which it is imported, if they are known.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub editable: BTreeMap<String, Vec<String>>,
}

impl Python {
    /// Whether a package is an editable install whose files are all below `root`.
    pub fn imports_from(&self, package: &str, root: &Path) -> bool {
        self.editable.get(package).is_some_and(|folders| {
            !folders.is_empty() && folders.iter().all(|folder| Path::new(folder).starts_with(root))
        })
    }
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
    /// Relative to the root of the code, as are the paths of its list.
    pub paths: Vec<String>,
    /// How many further ones there are.
    pub more: u64,
    /// The run's directory, relative to that root. It is empty if the run started there.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub directory: String,
}

impl LeftOut {
    /// Names up to `limit` of the paths, as seen from the run's directory. Returns `None` if there
    /// are none.
    pub fn describe(&self, limit: usize) -> Option<String> {
        /// So many paths of one folder are named by that folder.
        const MIN_JOINED: usize = 5;

        let parent = |path: &String| Path::new(path).parent().map(Path::to_owned);
        let mut names = Vec::new();
        for path in &self.paths {
            let count = self.paths.iter().filter(|other| parent(other) == parent(path)).count();
            let name = match parent(path).filter(|folder| folder.file_name().is_some()) {
                Some(folder) if count >= MIN_JOINED => {
                    format!("{count} paths in {}", self.shown(&folder))
                }
                _ => self.shown(Path::new(path)),
            };
            if !names.contains(&name) {
                names.push(name);
            }
        }

        let (shown, others) = names.split_at(names.len().min(limit));
        let paths = format!("the project's {}", shown.join(", "));
        match self.more.saturating_add(others.len() as u64) {
            0 if shown.is_empty() => None,
            0 => Some(paths),
            more => Some(format!("{paths} and {more} more paths")),
        }
    }

    fn shown(&self, path: &Path) -> String {
        // The list also has phrases, such as "ignored files".
        let is_phrase = path.iter().next().is_some_and(|top| top.to_string_lossy().contains(' '));
        let path = if is_phrase { path.to_owned() } else { self.seen_from_directory(path) };
        path.display().to_string()
    }

    /// Returns the way from the run's directory to a path of its code.
    pub fn seen_from_directory(&self, path: &Path) -> PathBuf {
        let directory = Path::new(&self.directory);
        let shared = directory.iter().zip(path).take_while(|(left, right)| left == right).count();
        let up = directory.iter().skip(shared).map(|_| "..".as_ref());
        let way: PathBuf = up.chain(path.iter().skip(shared)).collect();
        if way.as_os_str().is_empty() { ".".into() } else { way }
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
    /// What its node has seen, if it ran in place. Without this, `code` is what was submitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observation: Option<crate::observation::Observation>,
}

/// The identity of the files that a run has mounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountedVersion {
    pub digest: String,
    /// Whether its address names other files now, because `--forget` has freed its number.
    pub is_number_reused: bool,
}

impl RunRecord {
    /// Returns the folder that the code was recorded from.
    pub fn root(&self) -> Option<&Path> {
        let directory = crate::annotations::JobOptions::of(&self.manifest).submit_dir?;
        Path::new(directory).ancestors().nth(Path::new(&self.left_out.directory).iter().count())
    }
}

/// Whether a Secret holds the variables of one job's `--secret`.
pub fn is_own_secret(name: &str) -> bool {
    let id = name.strip_prefix(OWN_SECRET_PREFIX);
    id.is_some_and(|id| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_named_from_the_directory_and_many_by_their_folder() {
        let mut paths: Vec<String> = (0..6).map(|index| format!("lib/{index}.so")).collect();
        paths.extend(["scripts/data", "ignored files"].map(String::from));
        let left_out = LeftOut { paths, more: 0, directory: "scripts".into() };
        let expected = "the project's 6 paths in ../lib, data, ignored files";
        assert_eq!(left_out.describe(3).unwrap(), expected);
    }
}
