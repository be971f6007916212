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

/// What became of a job that has ended.
#[derive(Debug, Clone, Copy)]
pub(super) struct Outcome {
    pub(super) wait: Millis,
    pub(super) is_killed: bool,
}

/// The waits of some jobs that have ended. All are zero if there are no jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Waits {
    pub jobs: usize,
    /// How many of them a time limit stopped before their work was done.
    pub killed: usize,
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
        finished: impl Iterator<Item = (&'t TraceJob, Outcome)>,
        gpus_per_node: u64,
        stuck: BTreeMap<JobId, Pending>,
    ) -> Self {
        let mut all = Vec::new();
        let mut gangs = Vec::new();
        let mut by_team: BTreeMap<&String, Vec<Outcome>> = BTreeMap::new();
        for (job, outcome) in finished {
            all.push(outcome);
            by_team.entry(&job.team).or_default().push(outcome);
            if job.gpu_millis > gpus_per_node * u64::from(WHOLE_GPU) {
                gangs.push(outcome);
            }
        }

        let mut unscheduled = BTreeMap::new();
        for Pending { cause, .. } in stuck.into_values() {
            unscheduled.entry(cause.name()).or_insert(Unscheduled { jobs: 0, cause }).jobs += 1;
        }

        let by_team = by_team.into_iter().map(|(team, jobs)| (team.clone(), Waits::of(&jobs)));
        Self {
            all: Waits::of(&all),
            gangs: Waits::of(&gangs),
            by_team: by_team.collect(),
            utilization: None,
            preemptions: 0,
            teams_without_queue: Vec::new(),
            unscheduled: unscheduled.into_values().collect(),
        }
    }

    /// The median of each figure over several runs of one trace, or `None` if there is no run. Of
    /// two middle values, it takes the higher.
    pub fn median(runs: &[Self]) -> Option<Self> {
        let first = runs.first()?;
        let mut by_team: BTreeMap<&String, Vec<Waits>> = BTreeMap::new();
        for (team, waits) in runs.iter().flat_map(|run| &run.by_team) {
            by_team.entry(team).or_default().push(*waits);
        }
        let by_team = by_team.into_iter().map(|(team, runs)| (team.clone(), Waits::median(&runs)));
        let all: Vec<Waits> = runs.iter().map(|run| run.all).collect();
        let gangs: Vec<Waits> = runs.iter().map(|run| run.gangs).collect();
        let mut utilizations: Vec<f64> = runs.iter().filter_map(|run| run.utilization).collect();
        utilizations.sort_unstable_by(f64::total_cmp);

        Some(Self {
            all: Waits::median(&all),
            gangs: Waits::median(&gangs),
            by_team: by_team.collect(),
            utilization: utilizations.get(utilizations.len() / 2).copied(),
            preemptions: median(runs, |run| run.preemptions),
            unscheduled: first.unscheduled.clone(),
            teams_without_queue: first.teams_without_queue.clone(),
        })
    }
}

impl Waits {
    fn of(outcomes: &[Outcome]) -> Self {
        let killed = outcomes.iter().filter(|outcome| outcome.is_killed).count();
        let mut waits: Vec<Millis> = outcomes.iter().map(|outcome| outcome.wait).collect();
        waits.sort_unstable();
        let Some(longest) = waits.last().copied() else { return Self::default() };
        let jobs = waits.len();
        let sum: u128 = waits.iter().map(|wait| u128::from(wait.0)).sum();
        let mean = Millis((sum / jobs as u128) as u64);
        Self { jobs, killed, mean, p99: waits[(jobs * 99).div_ceil(100) - 1], longest }
    }

    fn median(runs: &[Self]) -> Self {
        Self {
            jobs: median(runs, |run| run.jobs),
            killed: median(runs, |run| run.killed),
            mean: median(runs, |run| run.mean),
            p99: median(runs, |run| run.p99),
            longest: median(runs, |run| run.longest),
        }
    }
}

fn median<R, T: Ord + Copy + Default>(runs: &[R], figure: impl Fn(&R) -> T) -> T {
    let mut values: Vec<T> = runs.iter().map(figure).collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or_default()
}
