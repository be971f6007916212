//! What only Slurm's controller knows about a job, and the request to requeue it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::allocation::{Allocation, JobId};
use crate::command::{self, CommandError};

const PROGRAM: &str = "scontrol";
/// The name of the generic resource for GPUs.
const GPU: &str = "gpu";

/// How many GPUs a job has on each of its nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum GpusPerNode {
    Equal(u32),
    Unequal { fewest: u32, most: u32 },
}

/// Who may use the GPUs on the nodes of a job that has not asked Slurm for any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GpuOwner {
    /// Slurm allocates them, to other jobs.
    Slurm,
    /// Slurm manages none, and the job has its nodes to itself.
    Job,
    /// Slurm manages none, and other jobs may share the nodes.
    Unknown,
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
    /// The other generic resources that it has on every node, such as network cards.
    #[serde(default)]
    pub other_resources: BTreeMap<String, u64>,
    /// The number of its CPUs on each node, by list of nodes.
    #[serde(default)]
    pub cpus: BTreeMap<String, u64>,
    /// Whether it is one component of a heterogeneous job. The other fields describe only that one.
    #[serde(default)]
    pub is_heterogeneous: bool,
    /// The files to which Slurm writes the script's output.
    pub output_files: BTreeSet<PathBuf>,
}

impl Allocation {
    /// Asks Slurm's controller about the job.
    pub fn details(&self) -> Result<JobDetails, CommandError> {
        let text = command::output(PROGRAM, &["--details", "show", "job", &self.selector()])?;
        JobDetails::parse(&text, self.key.job)
    }

    /// Asks Slurm to stop the job and to run its script again.
    pub fn requeue(&self) -> Result<(), CommandError> {
        command::output(PROGRAM, &["requeue", &self.selector()]).map(drop)
    }
}

impl JobDetails {
    /// Asks Slurm's controller about the job's nodes, to find out whose their GPUs are.
    pub fn gpu_owner(&self) -> Result<GpuOwner, CommandError> {
        let nodes = Vec::from_iter(self.cpus.keys().map(String::as_str)).join(",");
        self.gpu_owner_on(&command::output(PROGRAM, &["--oneliner", "show", "node", &nodes])?)
    }

    fn gpu_owner_on(&self, nodes: &str) -> Result<GpuOwner, CommandError> {
        let unreadable = |field| CommandError::Unreadable { program: PROGRAM, field };
        let mut sizes = BTreeSet::new();
        for node in nodes.lines().filter(|line| line.starts_with("NodeName=")) {
            let resources = value_in(node, "Gres").ok_or(unreadable("Gres"))?;
            if resources.split(',').any(|entry| entry.split([':', '(']).next() == Some(GPU)) {
                return Ok(GpuOwner::Slurm);
            }
            // The first leaves out the cores that are reserved for the system.
            let cpus = value_in(node, "CPUEfctv").or_else(|| value_in(node, "CPUTot"));
            sizes.insert(cpus.and_then(|it| it.parse::<u64>().ok()).ok_or(unreadable("CPUTot"))?);
        }
        let largest = sizes.last().ok_or(unreadable("NodeName"))?;
        let is_alone = self.cpus.values().all(|own| own >= largest);
        Ok(if is_alone { GpuOwner::Job } else { GpuOwner::Unknown })
    }

    fn parse(text: &str, job: JobId) -> Result<Self, CommandError> {
        // A heterogeneous job has one description for each component.
        let id = format!("JobId={job} ");
        let mut lines = text.lines().skip_while(|line| !line.starts_with(&id));
        // The first line ends with the job's name, which may look like any field.
        let title = lines.next().unwrap_or_default();
        let is_heterogeneous = title.starts_with(&format!("{id}HetJobId="));
        let lines: Vec<&str> =
            lines.take_while(|line| !line.starts_with("JobId=")).map(str::trim).collect();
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

        let mut cpus = BTreeMap::new();
        let mut groups = Vec::new();
        for line in lines.iter().filter(|line| line.starts_with("Nodes=")) {
            let nodes = value_in(line, "Nodes").ok_or(unreadable("Nodes"))?;
            let count = value_in(line, "CPU_IDs").and_then(count_ids);
            cpus.insert(nodes.to_owned(), count.ok_or(unreadable("CPU_IDs"))?);
            let resources = value_in(line, "GRES").and_then(count_resources);
            groups.push(resources.ok_or(unreadable("GRES"))?);
        }
        let counts_of = |name: &str| -> BTreeSet<u64> {
            groups.iter().map(|group| group.get(name).copied().unwrap_or(0)).collect()
        };
        let gpus: Result<Vec<u32>, _> = counts_of(GPU).into_iter().map(u32::try_from).collect();
        let gpus = gpus.map_err(|_| unreadable("GRES"))?;
        let (&fewest, &most) = gpus.first().zip(gpus.last()).ok_or(unreadable("Nodes"))?;
        let others = groups.iter().flat_map(BTreeMap::keys).filter(|name| *name != GPU);
        let other_resources = others
            .filter_map(|name| Some((name.clone(), *counts_of(name).first()?)))
            .filter(|(_, count)| *count > 0)
            .collect();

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
            other_resources,
            cpus,
            is_heterogeneous,
            output_files: files.filter(|file| !file.is_empty()).map(PathBuf::from).collect(),
        })
    }
}

fn value_in<'t>(line: &'t str, name: &str) -> Option<&'t str> {
    line.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
}

/// Counts the numbers in a list such as `0-3,8`.
fn count_ids(list: &str) -> Option<u64> {
    let count = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        last.parse::<u64>().ok()?.checked_add(1)?.checked_sub(first.parse().ok()?)
    };
    list.split_terminator(',').map(count).sum()
}

/// Counts each resource in a list such as `gpu:a100:2(IDX:0,2),nic:1(IDX:0),disk(CNT:100)`.
fn count_resources(list: &str) -> Option<BTreeMap<String, u64>> {
    let mut counts = BTreeMap::<String, u64>::new();
    // The devices of a shared resource may have parentheses of their own.
    for entry in list.split_terminator("),") {
        let (request, devices) = entry.split_once('(').unwrap_or((entry, ""));
        let count = devices.trim_end_matches(')').strip_prefix("CNT:");
        let count = count.or_else(|| request.rsplit(':').next())?;
        let total = counts.entry(request.split(':').next()?.to_owned()).or_default();
        *total = total.checked_add(count.parse().ok()?)?;
    }
    Some(counts)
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
     Nodes=n[1-2] CPU_IDs=0-1 Mem=4000 GRES=gpu:2(IDX:0-1),nic:1(IDX:0)
   StdErr=/home/a b/slurm-1.out
   StdOut=/home/a b/slurm-1.out
";

    fn parse(text: &str) -> Result<JobDetails, CommandError> {
        JobDetails::parse(text, JobId(1))
    }

    #[test]
    fn the_description_of_a_job_is_read() {
        let expected = JobDetails {
            start: 1000,
            end: Some(1300),
            may_requeue: true,
            is_being_stopped: false,
            gpus: GpusPerNode::Equal(2),
            other_resources: BTreeMap::from([("nic".to_owned(), 1)]),
            cpus: BTreeMap::from([("n[1-2]".to_owned(), 2)]),
            is_heterogeneous: false,
            output_files: BTreeSet::from(["/home/a b/slurm-1.out".into()]),
        };
        assert_eq!(parse(JOB).unwrap(), expected);

        let preempted = JOB.replace("PreemptTime=None", "PreemptTime=1100");
        assert!(parse(&preempted).unwrap().is_being_stopped);
        let unlimited = JOB.replace("00:05:00", "UNLIMITED").replace("1300", "Unknown");
        assert_eq!(parse(&unlimited).unwrap().end, None);
        let unequal = format!("{JOB}     Nodes=n3 CPU_IDs=0 Mem=1 GRES=");
        let unequal = parse(&unequal).unwrap();
        assert_eq!(unequal.gpus, GpusPerNode::Unequal { fewest: 0, most: 2 });
        assert_eq!(unequal.other_resources, BTreeMap::new());
    }

    #[test]
    fn only_the_own_component_of_a_heterogeneous_job_is_read() {
        let component = |id: u32| {
            JOB.replace("JobId=1 ", &format!("JobId={id} HetJobId=1 HetJobOffset={} ", id - 1))
                .replace("gpu:2", &format!("gpu:{id}"))
        };
        let text = format!("{}\n{}", component(1), component(2));
        for id in [1_u32, 2] {
            let details = JobDetails::parse(&text, JobId(id.into())).unwrap();
            assert_eq!((details.gpus, details.is_heterogeneous), (GpusPerNode::Equal(id), true));
        }
    }

    #[test]
    fn resources_are_counted_by_name() {
        let cases: [(&str, &[(&str, u64)]); 5] = [
            ("", &[]),
            ("gpu:a100:2(IDX:0,2),gpu:v100:1(IDX:3),nic:1(IDX:0)", &[("gpu", 3), ("nic", 1)]),
            ("disk(CNT:5000000000),gpu:a100(CNT:2)", &[("disk", 5_000_000_000), ("gpu", 2)]),
            ("shard:4(2/8,2/8),mps:1((null))", &[("mps", 1), ("shard", 4)]),
            ("shard:4", &[("shard", 4)]),
        ];
        for (list, expected) in cases {
            let expected = expected.iter().map(|(name, count)| ((*name).to_owned(), *count));
            assert_eq!(count_resources(list), Some(expected.collect()), "{list}");
        }
        assert_eq!(["0-3,8", "5", "3-x"].map(count_ids), [Some(5), Some(1), None]);
    }

    #[test]
    fn a_job_owns_the_gpus_of_whole_nodes_on_which_slurm_manages_none() {
        let job = parse(JOB).unwrap();
        for (second, owner) in [
            ("CPUEfctv=2 CPUTot=4 Gres=(null)", GpuOwner::Job),
            ("CPUTot=2 Gres=nic:1", GpuOwner::Job),
            ("CPUEfctv=4 CPUTot=4 Gres=(null)", GpuOwner::Unknown),
            ("CPUEfctv=2 CPUTot=2 Gres=nic:1,gpu:a100:4(S:0,1)", GpuOwner::Slurm),
        ] {
            let nodes = format!("NodeName=n1 CPUTot=2 Gres=(null)\nNodeName=n2 {second}\n");
            assert_eq!(job.gpu_owner_on(&nodes).unwrap(), owner, "{second}");
        }
        assert!(job.gpu_owner_on("").is_err());
    }

    #[test]
    fn a_description_that_is_cut_off_has_the_right_times_or_is_refused() {
        for (length, _) in JOB.match_indices('\n') {
            if let Ok(details) = parse(&JOB[..length]) {
                assert_eq!((details.start, details.end), (1000, Some(1300)));
            }
        }
        assert!(parse("").is_err());
    }
}
