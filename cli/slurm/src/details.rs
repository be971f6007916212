//! What only Slurm's controller knows about a job, and the request to requeue it.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::allocation::Allocation;
use crate::command::{self, CommandError};

const PROGRAM: &str = "scontrol";

/// How many GPUs a job has on each of its nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum GpusPerNode {
    Equal(u32),
    Unequal { fewest: u32, most: u32 },
}

/// The current attempt of a job. Times are seconds since the epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobDetails {
    pub start: u64,
    /// `None` without a time limit.
    pub end: Option<u64>,
    /// Whether it is a batch job without `--no-requeue`.
    pub may_requeue: bool,
    /// Whether Slurm is cancelling, preempting or requeueing it.
    pub is_being_stopped: bool,
    pub gpus: GpusPerNode,
    /// The files to which Slurm writes the script's output.
    pub output_files: BTreeSet<PathBuf>,
}

impl Allocation {
    /// Asks Slurm's controller about the job.
    pub fn details(&self) -> Result<JobDetails, CommandError> {
        let text = command::output(PROGRAM, &["--details", "show", "job", &self.selector()])?;
        JobDetails::parse(&text)
    }

    /// Asks Slurm to stop the job and to run its script again.
    pub fn requeue(&self) -> Result<(), CommandError> {
        command::output(PROGRAM, &["requeue", &self.selector()]).map(drop)
    }
}

impl JobDetails {
    fn parse(text: &str) -> Result<Self, CommandError> {
        // The first line has the job's name, which may look like any field.
        let lines: Vec<&str> = text.lines().skip(1).map(str::trim).collect();
        let field = |name: &str| lines.iter().find_map(|line| value_in(line, name));
        let unreadable = |field| CommandError::Unreadable { program: PROGRAM, field };
        let start = field("StartTime").and_then(|text| text.parse().ok());
        let end = match field("TimeLimit") {
            Some("UNLIMITED") => None,
            _ => {
                let end = field("EndTime").and_then(|text| text.parse().ok());
                Some(end.ok_or(unreadable("EndTime"))?)
            }
        };

        let groups = lines.iter().filter(|line| line.starts_with("Nodes="));
        let counts: Option<BTreeSet<u32>> =
            groups.map(|line| count_gpus(value_in(line, "GRES")?)).collect();
        let counts = counts.ok_or(unreadable("GRES"))?;
        let (&fewest, &most) = counts.first().zip(counts.last()).ok_or(unreadable("Nodes"))?;

        let files = lines.iter().filter_map(|line| {
            line.strip_prefix("StdOut=").or_else(|| line.strip_prefix("StdErr="))
        });
        Ok(Self {
            start: start.ok_or(unreadable("StartTime"))?,
            end,
            may_requeue: field("Requeue") == Some("1") && field("BatchFlag") != Some("0"),
            is_being_stopped: field("JobState") != Some("RUNNING")
                || field("PreemptTime").is_some_and(|time| time != "None"),
            gpus: if fewest == most {
                GpusPerNode::Equal(most)
            } else {
                GpusPerNode::Unequal { fewest, most }
            },
            output_files: files.filter(|file| !file.is_empty()).map(PathBuf::from).collect(),
        })
    }
}

fn value_in<'t>(line: &'t str, name: &str) -> Option<&'t str> {
    line.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
}

/// Counts the GPUs in a list such as `gpu:a100:2(IDX:0,2),nic:1(IDX:0)`.
fn count_gpus(list: &str) -> Option<u32> {
    let mut total: u32 = 0;
    for entry in list.split(',') {
        let request = entry.split('(').next()?;
        if request.starts_with("gpu:") {
            total = total.checked_add(request.rsplit(':').next()?.parse().ok()?)?;
        }
    }
    Some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: &str = "JobId=1 JobName=StartTime=1 Requeue=0
   JobState=RUNNING Reason=None
   PreemptEligibleTime=1000 PreemptTime=None
   Requeue=1 Restarts=0 BatchFlag=1 Reboot=0 ExitCode=0:0
   RunTime=00:00:00 TimeLimit=00:05:00 TimeMin=N/A
   StartTime=1000 EndTime=1300 Deadline=N/A
   JOB_GRES=gpu:4
     Nodes=n[1-2] CPU_IDs=0-1 Mem=4000 GRES=gpu:2(IDX:0-1)
   StdErr=/home/a b/slurm-1.out
   StdOut=/home/a b/slurm-1.out
";

    #[test]
    fn the_description_of_a_job_is_read() {
        let expected = JobDetails {
            start: 1000,
            end: Some(1300),
            may_requeue: true,
            is_being_stopped: false,
            gpus: GpusPerNode::Equal(2),
            output_files: BTreeSet::from(["/home/a b/slurm-1.out".into()]),
        };
        assert_eq!(JobDetails::parse(JOB).unwrap(), expected);

        let preempted = JOB.replace("PreemptTime=None", "PreemptTime=1100");
        assert!(JobDetails::parse(&preempted).unwrap().is_being_stopped);
        let unlimited = JOB.replace("00:05:00", "UNLIMITED").replace("1300", "Unknown");
        assert_eq!(JobDetails::parse(&unlimited).unwrap().end, None);
        let unequal = format!("{JOB}     Nodes=n3 CPU_IDs=0 Mem=1 GRES=");
        let gpus = JobDetails::parse(&unequal).unwrap().gpus;
        assert_eq!(gpus, GpusPerNode::Unequal { fewest: 0, most: 2 });
    }

    #[test]
    fn only_gpus_are_counted() {
        for (list, count) in
            [("", 0), ("gpu:a100:2(IDX:0,2),gpu:v100:1(IDX:3),nic:1(IDX:0)", 3), ("shard:4", 0)]
        {
            assert_eq!(count_gpus(list), Some(count), "{list}");
        }
    }

    #[test]
    fn a_description_that_is_cut_off_has_the_right_times_or_is_refused() {
        for (length, _) in JOB.match_indices('\n') {
            if let Ok(details) = JobDetails::parse(&JOB[..length]) {
                assert_eq!((details.start, details.end), (1000, Some(1300)));
            }
        }
        assert!(JobDetails::parse("").is_err());
    }
}
