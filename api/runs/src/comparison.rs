//! The result of comparing jobs or pipeline runs.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// What differs between runs.
#[derive(Debug, Serialize, Deserialize)]
pub struct Comparison {
    pub runs: Vec<RunName>,
    pub different: Vec<Row>,
    pub equal: Vec<Row>,
    /// The changes from the code of the first run to that of each other one.
    pub code: Vec<CodeChanges>,
    /// What cannot be compared, and why.
    pub notes: Vec<String>,
}

/// A job or a pipeline run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RunName {
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

/// One value of all runs.
#[derive(Debug, Serialize, Deserialize)]
pub struct Row {
    pub section: Section,
    pub name: String,
    /// The value in each run, if it has one.
    pub values: Vec<Option<String>>,
}

/// A group of rows. Causes come before results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Section {
    Command,
    Parameters,
    Inputs,
    Variables,
    Data,
    Code,
    Environment,
    Packages,
    Results,
    Curves,
}

/// The files that differ between two runs.
#[derive(Debug, Serialize, Deserialize)]
pub struct CodeChanges {
    pub from: String,
    pub to: String,
    pub files: Vec<FileChange>,
    /// Whether one of them may have executed other code. The notes say why.
    #[serde(default)]
    pub uncertain: bool,
}

/// A file or a link that differs.
#[derive(Debug, Serialize, Deserialize)]
pub struct FileChange {
    pub path: String,
    /// `added`, `removed` or `changed`.
    pub change: String,
    /// A unified diff.
    pub diff: Option<String>,
    /// Why there is no diff.
    pub reason: Option<String>,
    /// Whether only the right to run it differs.
    #[serde(default)]
    pub only_mode: bool,
}

/// A job in the data directory of a coordinator.
#[derive(Debug, Serialize, Deserialize)]
pub struct ForeignRun {
    pub data: PathBuf,
    pub name: RunName,
    /// Its name in the comparison, because its own may be that of another run too.
    pub label: String,
    /// Whether its coordinator was killed while it ran, so that its stored phase is outdated.
    pub is_interrupted: bool,
}
