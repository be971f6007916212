//! Descriptions of the jobs whose files are asked for.

use std::path::{Path, PathBuf};

use muster_model::Uid;
use muster_privileges::Confinement;

/// The directory of a job that has arrived from another node.
#[derive(Debug, Clone, Copy)]
pub struct MovedOutputs<'a> {
    pub job: &'a Uid,
    /// Where it is now, on the file system of the data directory.
    pub directory: &'a Path,
    /// The node that it comes from.
    pub node: &'a str,
    pub submit_dir: Option<&'a str>,
}

/// A folder in which replicas run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkingFolder {
    pub path: PathBuf,
    /// The name of the sent folder, if this is a copy of one.
    pub sent: Option<String>,
    /// The rights with which it must be read, if not the agent's.
    pub rights: Option<Confinement>,
}

/// A run whose replicas have stopped, and whose files in the user's folders are asked for.
#[derive(Debug)]
pub struct StoppedRun<'a> {
    pub job: &'a Uid,
    /// That of the replica on this node.
    pub generation: Option<muster_model::Generation>,
    /// The directory from which it was submitted.
    pub submitted: &'a Path,
    pub folder: &'a WorkingFolder,
    /// When its last replica has exited, if that is known.
    pub ended: Option<muster_model::Timestamp>,
    /// Whether this node has reported its outputs to the coordinator.
    pub is_reported: bool,
    /// Whether a job that this node has not observed ran in its folder at the same time.
    pub has_unseen_rival: bool,
    pub other_runs: muster_model::observation::OtherRuns,
}
