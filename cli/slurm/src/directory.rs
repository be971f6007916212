//! The data directory of one Slurm job, `muster-slurm/CLUSTER-ID` beside the default one.
//!
//! | path | content |
//! |---|---|
//! | `coordinator/`, `endpoint.json`, ... | what a coordinator has in any data directory |
//! | `node-N/` | the data directory and the log of each node's agent |
//! | `summaries.json` | its runs, for commands on other machines |
//! | `attempt.json` | the [`Attempt`] that has last started the daemons |
//! | `commands.jsonl` | the script's commands, by which a later attempt finds their runs |
//! | `step.in`, `step.log` | the input and the messages of `srun` |
//!
//! Slurm runs one attempt of a job at a time, so no lock has to hold between machines.

use std::io;
use std::path::{Path, PathBuf};

use muster_disk::{Durability, parse_optional, write_atomic};
use serde::{Deserialize, Serialize};

use crate::allocation::{Allocation, JobKey};
use crate::details::JobDetails;

const ROOT_NAME: &str = "muster-slurm";
const ATTEMPT_FILE: &str = "attempt.json";

/// The data directory of a job or a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobDirectory {
    pub path: PathBuf,
    pub key: JobKey,
}

/// One run of a job's script.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub cluster: String,
    /// How often the job had been requeued.
    pub restarts: u32,
    /// The machine on which the script runs.
    pub host: String,
    pub nodes: u32,
    pub node_list: String,
    /// `None` if Slurm has not answered.
    pub details: Option<JobDetails>,
    pub stage: Stage,
    /// Whether a signal has announced its time limit.
    pub is_announced: bool,
}

impl Attempt {
    /// Returns the files to which Slurm is known to write the script's output.
    pub fn output_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.details.iter().flat_map(|details| &details.output_files)
    }
}

/// How far an [`Attempt`] has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The runs of the previous attempt have not been suspended yet.
    Starting,
    Running,
    /// Slurm has told the daemons to stop.
    Terminated,
}

impl JobDirectory {
    /// Returns the folder with the directories of all jobs, for the default data directory.
    pub fn root(default: &Path) -> PathBuf {
        default.with_file_name(ROOT_NAME)
    }

    /// Returns the directory of an allocation, which need not exist.
    pub fn of(root: &Path, allocation: &Allocation) -> Self {
        // A hyphen would make the name ambiguous.
        let cluster = allocation.cluster.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        Self { path: root.join(format!("{cluster}-{}", allocation.key)), key: allocation.key }
    }

    /// Returns the directory at a path, if it has the name of one.
    pub fn at(path: PathBuf) -> Option<Self> {
        let (_, key) = path.file_name()?.to_str()?.split_once('-')?;
        Some(Self { key: JobKey::parse(key)?, path })
    }

    /// Returns the name of the node with this position in the allocation. Unlike a host name, it
    /// stays when the job is requeued.
    pub fn node_name(index: u32) -> String {
        format!("node-{index}")
    }

    /// Returns the data directory of a node's agent.
    pub fn node(&self, index: u32) -> PathBuf {
        self.path.join(Self::node_name(index))
    }

    /// Returns the data directories of the nodes of all attempts.
    pub fn existing_nodes(&self) -> io::Result<Vec<PathBuf>> {
        let entries = muster_disk::entries(&self.path)?.into_iter();
        let nodes = entries.filter(|it| it.file_name().to_string_lossy().starts_with("node-"));
        Ok(nodes.map(|node| node.path()).collect())
    }

    /// Returns the attempt that has last started the daemons.
    pub fn attempt(&self) -> io::Result<Option<Attempt>> {
        parse_optional(&self.path.join(ATTEMPT_FILE), |bytes| serde_json::from_slice(bytes))
    }

    /// Stores the current attempt.
    pub fn record(&self, attempt: &Attempt) -> io::Result<()> {
        let bytes = serde_json::to_vec_pretty(attempt)?;
        write_atomic(&self.path.join(ATTEMPT_FILE), &bytes, Durability::Synced)
    }

    /// Returns the name of a run outside of its job: `train@s4711`, and `train@s4711.2` for the
    /// job's second run of that name.
    pub fn run_name(&self, name: &str, number: u32) -> String {
        match number {
            1 => format!("{name}@s{}", self.key),
            _ => format!("{name}@s{}.{number}", self.key),
        }
    }
}
