//! What a node has seen a run in place read and write (ADR 88).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::{Generation, RunNumber};

/// The limit for each list of an [`Observation`].
pub const MAX_LISTED: usize = 100;

/// Where a copy of a run's outputs has those that are outside its folder, by their absolute paths.
pub const OUTSIDE_FOLDER: &str = "outside-folder";

pub const PROGRAM_EXTENSIONS: [&str; 24] = [
    "py", "pyi", "pyx", "pxd", "sh", "bash", "sbatch", "slurm", "c", "cc", "cpp", "h", "hpp", "cu",
    "cuh", "rs", "go", "jl", "r", "R", "lua", "sql", "proto", "cmake",
];
pub const SETTINGS_EXTENSIONS: [&str; 11] =
    ["yaml", "yml", "toml", "cfg", "ini", "conf", "gin", "jsonnet", "jinja", "j2", "lock"];
/// These may also be data, so they have a lower limit.
pub const TEXT_EXTENSIONS: [&str; 4] = ["json", "txt", "md", "in"];

/// Returns the extensions of all files that may be part of a run's code.
pub fn source_extensions() -> impl Iterator<Item = &'static str> {
    PROGRAM_EXTENSIONS.into_iter().chain(SETTINGS_EXTENSIONS).chain(TEXT_EXTENSIONS)
}

/// What is known of a run in place. The paths of its code are relative to the root of its record,
/// and those of its outputs to the directory from which it was submitted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Observation {
    pub generation: Generation,
    /// Whether the code has been watched until the program ended.
    pub is_code_final: bool,
    /// The files of the code that were edited after the submission, and ran in the new version.
    pub edited: BTreeSet<String>,
    /// The files of the code of which the run may have read another version than the recorded one.
    pub uncertain: BTreeSet<String>,
    /// Those among `uncertain` that differed between two of its starts.
    pub restarted_with: BTreeSet<String>,
    /// The outputs of earlier runs that are left out of the code, by their first component.
    pub generated: BTreeSet<String>,
    /// The JSON, YAML and TOML files of the code that it has opened. Empty if that is unknown.
    #[serde(default)]
    pub settings_read: BTreeSet<String>,
    /// The first other files that Python has read, named like outputs. Empty until it has ended.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inputs: BTreeMap<String, Input>,
    /// `None` until the program has ended.
    pub outputs: Option<Vec<Output>>,
}

/// A file as it was when a run read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Input {
    pub size: u64,
    /// In nanoseconds since the Unix epoch.
    pub modified_ns: i64,
    /// `None` if it is large, may be a secret, or has changed before the run's end.
    pub digest: Option<String>,
}

/// A file that was written during a run, or many files in one folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Output {
    /// Relative to the run's folder, also through a link there. Otherwise it is absolute.
    pub path: String,
    /// The number of files, if this stands for those below `path` that are not listed themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<u64>,
    /// For a symbolic link: the name of the output, or of the folder of outputs, that it leads to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    pub size: u64,
    /// In nanoseconds since the Unix epoch.
    pub modified_ns: i64,
    pub writer: Writer,
    /// Whether the node had a copy when the run ended. It may finish one later.
    pub is_kept: bool,
}

/// How it is known who has written an output. The most certain comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Writer {
    /// The run was seen to open it for writing.
    Observed,
    /// No other run was in the folder.
    OnlyRun,
    /// Another run or the user may have written it.
    Unknown,
    /// The run has written it, and so has another one at the same time.
    Contested,
}

impl Writer {
    pub fn is_own(self) -> bool {
        self <= Self::OnlyRun
    }
}

impl Output {
    /// Whether this is part of a path, or may contain it.
    pub fn overlaps(&self, path: &Path) -> bool {
        let own = Path::new(&self.path);
        own.is_absolute() == path.is_absolute()
            && (own.starts_with(path) || self.files.is_some() && path.starts_with(own))
    }

    /// Returns the relative path that the output of this name has in a copy of all outputs.
    pub fn place_of(name: &Path) -> PathBuf {
        match name.strip_prefix("/") {
            Ok(inside) => Path::new(OUTSIDE_FOLDER).join(inside),
            Err(_) => name.to_owned(),
        }
    }

    /// Reverses [`Self::place_of`].
    pub fn name_at(place: &Path) -> PathBuf {
        match place.strip_prefix(OUTSIDE_FOLDER) {
            Ok(inside) => Path::new("/").join(inside),
            Err(_) => place.to_owned(),
        }
    }
}

/// Whether a path is read although only other runs have written its files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OtherRuns {
    #[default]
    Refused,
    Accepted,
}

impl OtherRuns {
    /// A plain name stands for a job's folder, and one with a number for a run's own files.
    pub fn for_name(name: &str) -> Self {
        if RunNumber::split(name).1.is_some() { Self::Refused } else { Self::Accepted }
    }
}

/// An observation on its way from the node to the coordinator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunReport {
    pub observation: Observation,
    /// The encoded list of the code that has run. Empty if it is unknown.
    pub list: Vec<u8>,
    /// The contents of its newest files. The submission has brought the others.
    pub texts: Vec<Vec<u8>>,
}
