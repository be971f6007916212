//! The result of a replay.

use std::collections::BTreeMap;

use muster_model::{JobId, Millis, Pending, WHOLE_GPU, Wait};

use super::TraceJob;

/// How the jobs of a trace fared. All time in which a job makes no progress counts as wait.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    pub all: Waits,
    /// The jobs that need more than one node.
    pub gangs: Waits,
    pub by_team: BTreeMap<String, Waits>,
    /// The share of GPU time that was used between the first and the last submission, if they
    /// differ.
    pub utilization: Option<f64>,
    pub preemptions: u64,
    pub unscheduled: Vec<Unscheduled>,
    /// The teams whose jobs ran outside of all quotas although there are queues.
    pub teams_without_queue: Vec<String>,
}

/// The waits of some finished jobs. All are zero if there are no jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Waits {
    pub jobs: usize,
    pub mean: Millis,
    pub p99: Millis,
    pub longest: Millis,
}

/// Jobs that never started, for one kind of reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unscheduled {
    pub jobs: usize,
    /// The reason of the first of them.
    pub cause: Wait,
}

impl Report {
    pub(super) fn new<'t>(
        finished: impl Iterator<Item = (&'t TraceJob, Millis)>,
        gpus_per_node: u64,
        stuck: BTreeMap<JobId, Pending>,
    ) -> Self {
        let mut all = Vec::new();
        let mut gangs = Vec::new();
        let mut by_team: BTreeMap<&String, Vec<Millis>> = BTreeMap::new();
        for (job, wait) in finished {
            all.push(wait);
            by_team.entry(&job.team).or_default().push(wait);
            if job.gpu_millis > gpus_per_node * u64::from(WHOLE_GPU) {
                gangs.push(wait);
            }
        }

        let mut unscheduled = BTreeMap::new();
        for Pending { cause, .. } in stuck.into_values() {
            unscheduled.entry(cause.name()).or_insert(Unscheduled { jobs: 0, cause }).jobs += 1;
        }

        let by_team = by_team.into_iter().map(|(team, waits)| (team.clone(), Waits::of(waits)));
        Self {
            all: Waits::of(all),
            gangs: Waits::of(gangs),
            by_team: by_team.collect(),
            utilization: None,
            preemptions: 0,
            teams_without_queue: Vec::new(),
            unscheduled: unscheduled.into_values().collect(),
        }
    }
}

impl Waits {
    fn of(mut waits: Vec<Millis>) -> Self {
        waits.sort_unstable();
        let Some(longest) = waits.last().copied() else { return Self::default() };
        let jobs = waits.len();
        let sum: u128 = waits.iter().map(|wait| u128::from(wait.0)).sum();
        let mean = Millis((sum / jobs as u128) as u64);
        Self { jobs, mean, p99: waits[(jobs * 99).div_ceil(100) - 1], longest }
    }
}
