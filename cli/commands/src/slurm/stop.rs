//! Suspends the runs of a Slurm job before its allocation ends, which saves them.
//!
//! The first task of the job's step does this, because the commands may be detached or killed.

use std::time::{Duration, Instant};

use muster_client::{Client, GangStage, JobPhases, api};
use muster_launch::batch_script::SAVE_SECONDS;
use muster_model::annotations::SIGNAL;
use muster_model::{AllocationEnd, EarlySignal, ErrorCode, ObjectMeta, StatusConditions};
use muster_runs::earlier::has_stopped;
use muster_slurm::{Allocation, Attempt, JobDirectory, Stage};
use serde_json::{Map, Value};
use tokio::sync::Notify;
use tracing::{info, warn};

use crate::cluster::nodes::is_cordoned;
use crate::cluster::objects::{self, parse, parse_all};
use crate::exit::Failure;
use crate::jobs::{reopen, suspension, training};
use crate::target::Target;

/// How often the time and the nodes are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node may be away.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often to look whether ranks have stopped.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the jobs that have not ended, which includes the suspended ones.
async fn jobs(client: &Client) -> Result<Vec<api::Object>, Failure> {
    let kind = "jobs".to_owned();
    let request = api::ListRequest { kind, max_ended: Some(0), ..api::ListRequest::default() };
    Ok(client.list(request).await?.items)
}

async fn active_jobs(client: &Client) -> Result<Vec<api::Object>, Failure> {
    let mut jobs = jobs(client).await?;
    jobs.retain(|job| job.summary.as_ref().is_some_and(|summary| !has_stopped(summary)));
    Ok(jobs)
}

async fn nodes(client: &Client) -> Result<Vec<Value>, Failure> {
    parse_all(&objects::list(client, "nodes", "").await?)
}

async fn suspend(client: &Client, job: &api::Object, end: AllocationEnd) {
    let api::Ref { kind, namespace, name, .. } = job.r#ref.clone().unwrap_or_default();
    info!(name, ?end, "suspending a run");
    let target = Target { kind, name };
    match suspension::end_allocation(client, &namespace, &target, end).await {
        Err(failure) if failure.code() != Some(ErrorCode::JOB_ENDED) => {
            warn!(name = target.name, %failure, "the run cannot be suspended");
        }
        _ => {}
    }
}

/// Suspends all unfinished runs. Returns whether there were any.
pub async fn suspend_all(client: &Client, end: AllocationEnd) -> Result<bool, Failure> {
    let jobs = active_jobs(client).await?;
    for job in &jobs {
        suspend(client, job, end).await;
    }
    Ok(!jobs.is_empty())
}

/// Waits until the ranks of all suspended runs have stopped.
pub async fn wait_until_saved(client: &Client) -> Result<(), Failure> {
    let is_stopping = |job: &api::Object| job.summary.as_ref().is_some_and(reopen::is_stopping);
    while jobs(client).await?.iter().any(is_stopping) {
        tokio::time::sleep(STOP_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Closes the nodes that an earlier attempt had beyond this one's, and opens the others.
pub async fn limit_nodes(client: &Client, count: u32) -> Result<(), Failure> {
    for node in nodes(client).await? {
        let is_absent = !is_allocated(&node, count);
        if is_absent != is_cordoned(&node) {
            client.cordon_node(node.name(), is_absent).await?;
        }
    }
    Ok(())
}

fn is_allocated(node: &Value, count: u32) -> bool {
    (0..count).any(|index| JobDirectory::node_name(index) == node.name())
}

/// Watches an attempt's time limit and nodes.
#[derive(Debug)]
pub struct Watchdog {
    allocation: Allocation,
    directory: JobDirectory,
    attempt: Attempt,
    /// When all nodes were last connected.
    complete_at: Instant,
    /// What ends the allocation, once that is known.
    end: Option<AllocationEnd>,
}

impl Watchdog {
    pub fn new(allocation: Allocation, directory: JobDirectory, attempt: Attempt) -> Self {
        // The signal may have reached daemons that have been killed since.
        let end = attempt.is_announced.then_some(AllocationEnd::TimeLimit);
        Self { allocation, directory, attempt, complete_at: Instant::now(), end }
    }

    /// Suspends the runs that can save, once the allocation is about to end. The others continue
    /// until Slurm stops them. `announcement` is notified by a signal before the time limit.
    pub async fn run(mut self, client: &Client, announcement: &Notify) -> ! {
        loop {
            if tokio::time::timeout(CHECK_INTERVAL, announcement.notified()).await.is_ok() {
                self.end.get_or_insert(AllocationEnd::TimeLimit);
                let stage = Stage::Running;
                let attempt = Attempt { stage, is_announced: true, ..self.attempt.clone() };
                if let Err(error) = self.directory.record(&attempt) {
                    warn!(%error, "the script's commands do not learn of the signal");
                }
            }
            if let Err(failure) = self.check(client).await {
                warn!(%failure, "the runs cannot be checked against the end of the allocation");
            }
        }
    }

    async fn check(&mut self, client: &Client) -> Result<(), Failure> {
        let nodes = nodes(client).await?;
        let is_away = |node: &Value| !StatusConditions::of(node).holds("Ready");
        if !nodes.iter().any(|node| is_away(node) && is_allocated(node, self.attempt.nodes)) {
            self.complete_at = Instant::now();
        } else if self.complete_at.elapsed() > ABSENCE_TIMEOUT {
            self.end.get_or_insert(AllocationEnd::NodeLost);
        }

        let mut stoppable = Vec::new();
        let mut lead = SAVE_SECONDS;
        for job in active_jobs(client).await? {
            let manifest = parse(&job)?;
            let signal = largest(&manifest, signal_lead);
            let grace = largest(&manifest, grace_period).unwrap_or(0).max(SAVE_SECONDS);
            lead = lead.max(grace.saturating_add(signal.unwrap_or(0)));
            stoppable.push((job, signal.is_some()));
        }
        if self.end.is_none() && !self.is_due(lead) {
            return Ok(());
        }

        for (job, has_signal) in stoppable {
            if !self.should_stop(client, &job, has_signal).await? {
                continue;
            }
            if self.end.is_none() {
                self.read_limit_again().await;
                self.end = self.is_due(lead).then_some(AllocationEnd::TimeLimit);
            }
            let Some(end) = self.end else { break };
            suspend(client, &job, end).await;
        }
        Ok(())
    }

    /// Whether a run can save, or only waits for a lost node.
    async fn should_stop(
        &self,
        client: &Client,
        job: &api::Object,
        has_signal: bool,
    ) -> Result<bool, Failure> {
        if job.summary.as_ref().and_then(JobPhases::gang_stage) != Some(GangStage::Running) {
            return Ok(self.end == Some(AllocationEnd::NodeLost));
        }
        let status = training::status(client, &job.r#ref.clone().unwrap_or_default()).await?;
        Ok(has_signal || status.is_some_and(|status| status.can_save()))
    }

    fn is_due(&self, lead: u64) -> bool {
        let Some(details) = &self.attempt.details else { return false };
        let now = jiff::Timestamp::now().as_second().unsigned_abs();
        details.end.is_some_and(|end| now >= stop_time(details.start, end, lead))
    }

    /// An administrator may have extended the limit.
    async fn read_limit_again(&mut self) {
        let allocation = self.allocation.clone();
        match tokio::task::spawn_blocking(move || allocation.details()).await {
            Ok(Ok(details)) => self.attempt.details = Some(details),
            Ok(Err(error)) => warn!(%error, "the time limit counts as unchanged"),
            Err(error) => warn!(%error, "the time limit counts as unchanged"),
        }
    }
}

/// Returns when runs that need `lead` seconds to stop are suspended, in an attempt that lasts from
/// `start` to `end`.
fn stop_time(start: u64, end: u64, lead: u64) -> u64 {
    end - lead.min(end.saturating_sub(start) / 2)
}

/// Returns the largest number that `read` finds in any object of a manifest.
fn largest(value: &Value, read: fn(&Map<String, Value>) -> Option<u64>) -> Option<u64> {
    let inner = |value| largest(value, read);
    match value {
        Value::Array(items) => items.iter().filter_map(inner).max(),
        Value::Object(fields) => fields.values().filter_map(inner).max().max(read(fields)),
        _ => None,
    }
}

/// Returns how many seconds before a stop these annotations ask for a signal.
fn signal_lead(annotations: &Map<String, Value>) -> Option<u64> {
    let signal: EarlySignal = annotations.get(SIGNAL)?.as_str()?.parse().ok()?;
    Some(signal.before.0 / 1000)
}

fn grace_period(pod: &Map<String, Value>) -> Option<u64> {
    pod.get("terminationGracePeriodSeconds")?.as_u64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_get_at_least_half_of_the_time() {
        assert_eq!(stop_time(1000, 4600, 120), 4480);
        assert_eq!(stop_time(1000, 4600, 180), 4420);
        assert_eq!(stop_time(1000, 1060, 120), 1030);
    }
}
