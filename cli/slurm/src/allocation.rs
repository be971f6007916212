//! The Slurm job in which this process runs, as its variables describe it.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Steps with this or a larger id are Slurm's own, such as a batch script or the shell of `salloc`.
/// Slurm 26.05 writes their ids as negative numbers.
const FIRST_RESERVED_STEP: u32 = 0xffff_fff0;

/// The id of a Slurm job. Each index of an array has its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JobId(pub u64);

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for JobId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

/// One task of a step that the user has started with `srun`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId {
    pub step: u32,
    pub rank: u32,
}

/// What owns a directory and daemons: a job, written `4711`, or one of its tasks, `4711-0-3`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobKey {
    pub job: JobId,
    pub task: Option<TaskId>,
}

impl JobKey {
    /// Reads the form that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let key = match text.split('-').collect::<Vec<_>>()[..] {
            [job] => Self { job: job.parse().ok()?, task: None },
            [job, step, rank] => {
                let task = TaskId { step: step.parse().ok()?, rank: rank.parse().ok()? };
                Self { job: job.parse().ok()?, task: Some(task) }
            }
            _ => return None,
        };
        (key.to_string() == text).then_some(key)
    }
}

impl fmt::Display for JobKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.task {
            Some(TaskId { step, rank }) => write!(f, "{}-{step}-{rank}", self.job),
            None => self.job.fmt(f),
        }
    }
}

/// A variable of Slurm has a value that Slurm does not give it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "{name} is {value:?}, which is not a number; correct it, or set MUSTER_SLURM=0 to ignore Slurm"
)]
pub struct InvalidVariable {
    name: &'static str,
    value: String,
}

/// The resources of a Slurm job, or of one of its tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Allocation {
    pub cluster: String,
    pub key: JobKey,
    /// How often the job has been requeued.
    pub restarts: u32,
    /// The number of nodes, which is 1 for a task.
    pub nodes: u32,
    /// Their names, such as `gpu[3-4]`.
    pub node_list: String,
    /// The number of tasks that run this same command.
    pub tasks: u32,
    /// The number of tasks that `srun` would start on all nodes, if the job has asked for one.
    pub requested_tasks: Option<u32>,
    /// Whether this process runs on one of the nodes. The shell of `salloc` usually does not.
    pub is_on_node: bool,
    /// The id of the array, and the job's index in it.
    array: Option<(JobId, u64)>,
}

/// Returns the Slurm job of this process, whether or not Muster uses its allocation.
pub fn current_job() -> Option<JobId> {
    std::env::var("SLURM_JOB_ID").ok()?.parse().ok()
}

/// Whether `MUSTER_SLURM=0` tells Muster to behave as it does without Slurm.
pub fn is_ignored() -> bool {
    std::env::var_os("MUSTER_SLURM").is_some_and(|value| value == "0")
}

impl Allocation {
    /// Returns the allocation of this process. There is none outside of Slurm, or with
    /// `MUSTER_SLURM=0`.
    pub fn of_process() -> Result<Option<Self>, InvalidVariable> {
        Self::read(&|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
    }

    fn read(variable: &dyn Fn(&str) -> Option<String>) -> Result<Option<Self>, InvalidVariable> {
        if variable("MUSTER_SLURM").as_deref() == Some("0") {
            return Ok(None);
        }
        // For a heterogeneous job, `salloc` sets only the variables of each component.
        let variable =
            &|name: &str| variable(name).or_else(|| variable(&format!("{name}_HET_GROUP_0")));
        let Some(job) = number(variable, "SLURM_JOB_ID")? else { return Ok(None) };

        let step = number::<i64>(variable, "SLURM_STEP_ID")?.and_then(|id| u32::try_from(id).ok());
        let step = step.filter(|step| *step < FIRST_RESERVED_STEP);
        let rank = number(variable, "SLURM_PROCID")?;
        let task = step.zip(rank).map(|(step, rank)| TaskId { step, rank });
        let own_node = variable("SLURMD_NODENAME");
        let (nodes, node_list, tasks) = match task {
            Some(_) => (None, own_node.clone(), number(variable, "SLURM_STEP_NUM_TASKS")?),
            None => {
                (number(variable, "SLURM_JOB_NUM_NODES")?, variable("SLURM_JOB_NODELIST"), None)
            }
        };
        let array = number(variable, "SLURM_ARRAY_JOB_ID")?;
        Ok(Some(Self {
            cluster: variable("SLURM_CLUSTER_NAME").unwrap_or_else(|| "slurm".to_owned()),
            key: JobKey { job, task },
            restarts: number(variable, "SLURM_RESTART_COUNT")?.unwrap_or(0),
            nodes: nodes.unwrap_or(1),
            node_list: node_list.unwrap_or_else(|| "this node".to_owned()),
            tasks: tasks.unwrap_or(1),
            requested_tasks: if task.is_none() { number(variable, "SLURM_NTASKS")? } else { None },
            is_on_node: own_node.is_some(),
            array: array.zip(number(variable, "SLURM_ARRAY_TASK_ID")?),
        }))
    }

    /// Returns the job's name for Slurm's commands. The id of an array's last index would mean all
    /// of its indexes.
    pub fn selector(&self) -> String {
        match self.array {
            Some((array, index)) => format!("{array}_{index}"),
            None => self.key.job.to_string(),
        }
    }
}

fn number<T: FromStr>(
    variable: &dyn Fn(&str) -> Option<String>,
    name: &'static str,
) -> Result<Option<T>, InvalidVariable> {
    let parse = |value: String| value.parse().map_err(|_| InvalidVariable { name, value });
    variable(name).map(parse).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Option<Allocation>, InvalidVariable> {
        Allocation::read(&|name| {
            let mut pairs = line.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.find(|(other, _)| *other == name).map(|(_, value)| value.to_owned())
        })
    }

    #[test]
    fn only_a_step_of_the_user_has_tasks() {
        let job = "SLURM_JOB_ID=7 SLURM_JOB_NUM_NODES=2 SLURM_PROCID=3";
        for (more, key, nodes) in [
            ("", "7", 2),
            ("SLURM_STEP_ID=4294967290", "7", 2),
            ("SLURM_STEP_ID=-5", "7", 2),
            ("SLURM_STEP_ID=-6", "7", 2),
            ("SLURM_STEP_ID=1 SLURM_STEP_NUM_TASKS=4", "7-1-3", 1),
        ] {
            let allocation = read(&format!("{job} {more}")).unwrap().unwrap();
            assert_eq!((allocation.key.to_string().as_str(), allocation.nodes), (key, nodes));
            assert_eq!(JobKey::parse(key), Some(allocation.key));
        }
        assert_eq!(["7-1", "07", "+7", ""].map(JobKey::parse), [None; 4]);
    }

    #[test]
    fn a_heterogeneous_job_has_the_nodes_of_its_first_component() {
        let line = "SLURM_JOB_ID=7 SLURM_JOB_NUM_NODES_HET_GROUP_0=2 \
            SLURM_JOB_NUM_NODES_HET_GROUP_1=1 SLURM_JOB_NODELIST_HET_GROUP_0=n[1-2]";
        let allocation = read(line).unwrap().unwrap();
        assert_eq!((allocation.nodes, allocation.node_list.as_str()), (2, "n[1-2]"));
    }

    #[test]
    fn an_index_of_an_array_is_selected_alone() {
        let line = "SLURM_JOB_ID=7 SLURM_ARRAY_JOB_ID=7 SLURM_ARRAY_TASK_ID=3";
        assert_eq!(read(line).unwrap().unwrap().selector(), "7_3");
    }

    #[test]
    fn slurm_can_be_ignored() {
        assert!(read("SLURM_JOB_ID=../x").is_err());
        assert_eq!(read("SLURM_JOB_ID=../x MUSTER_SLURM=0"), Ok(None));
    }
}
