//! Ends the jobs that wait only for idle replicas.
//!
//! A job waits for its other replicas once the deciding ones have succeeded. Some never exit, such
//! as a Worker that runs `sshd`. A replica that cannot be measured counts as being at work.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_driver::{Driver, DriverError};
use muster_model::{Fence, JobId, Rank, ReplicaId};
use muster_proto::v1::{self as wire, answer, question};
use muster_sessions::AgentCalls;
use muster_state::{Body, IDLE_LIMIT};
use tracing::warn;

const CHECK_INTERVAL: Duration = Duration::from_secs(20);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The background threads of a waiting program stay below this share of one core.
const BUSY_CPU_PERCENT: u64 = 2;
const BUSY_GPU_PERCENT: u32 = 5;

type Readings = BTreeMap<ReplicaId, wire::MeasuredReplica>;

/// Watches the finishing gangs whenever this member leads, until the coordinator stops.
pub(crate) async fn run(
    driver: Driver,
    agents: Arc<AgentCalls>,
) -> Result<Infallible, DriverError> {
    loop {
        driver.leads().await?;
        tokio::select! {
            never = watch(&driver, &agents) => never,
            ended = driver.deposed() => {
                if matches!(ended, DriverError::Stopping) {
                    return Err(ended);
                }
            }
        }
    }
}

/// Runs for one leadership.
async fn watch(driver: &Driver, agents: &Arc<AgentCalls>) -> ! {
    let mut activity = Activity::default();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let state = Arc::clone(&driver.states().borrow());
        let gangs = state.finishing_gangs();
        let nodes = gangs.iter().flat_map(|(.., replicas)| replicas).map(|(_, node)| *node);
        let questions = nodes.map(|node| (node, question::About::Usage(wire::UsageWanted {})));

        let mut readings = Readings::new();
        for answer in agents.ask_each(questions.collect(), ANSWER_TIMEOUT).await.into_values() {
            let answer::What::Usage(measured) = answer else { continue };
            readings.extend(measured.replicas.into_iter().filter_map(|reading| {
                let id = reading.replica?;
                Some((ReplicaId { job: JobId(id.job), rank: Rank(id.rank) }, reading))
            }));
        }

        let awaited = gangs.into_iter().map(|(job, fence, replicas)| {
            ((job, fence), replicas.into_iter().map(|(id, _)| id).collect())
        });
        for (job, fence) in activity.update(awaited.collect(), readings, Instant::now()) {
            if let Err(error) = driver.submit(None, Body::StopIdle(job, fence)).await {
                warn!(%error, "the idle replicas of a job could not be stopped");
            }
        }
    }
}

/// When each finishing gang was last seen at work.
#[derive(Default)]
struct Activity {
    last_work: BTreeMap<(JobId, Fence), Instant>,
    readings: Readings,
}

impl Activity {
    /// Takes new readings, and returns the gangs whose `awaited` replicas have all been idle for
    /// too long. One idle replica may be serving another that works.
    fn update(
        &mut self,
        awaited: BTreeMap<(JobId, Fence), Vec<ReplicaId>>,
        readings: Readings,
        now: Instant,
    ) -> Vec<(JobId, Fence)> {
        let is_idle = |id: &ReplicaId| {
            self.readings.get(id).zip(readings.get(id)).is_some_and(|(old, new)| was_idle(old, new))
        };
        let last_work =
            awaited.into_iter().map(|(gang, replicas)| match self.last_work.get(&gang) {
                Some(at) if replicas.iter().all(is_idle) => (gang, *at),
                _ => (gang, now),
            });
        *self = Self { last_work: last_work.collect(), readings };

        let limit = Duration::from_millis(IDLE_LIMIT.0);
        self.last_work.iter().filter(|(_, at)| now - **at >= limit).map(|(gang, _)| *gang).collect()
    }
}

/// Whether a replica has neither written nor computed anything between two readings.
fn was_idle(old: &wire::MeasuredReplica, new: &wire::MeasuredReplica) -> bool {
    let Some((before, after)) = old.usage.as_ref().zip(new.usage.as_ref()) else { return false };
    let elapsed_ms = after.at_ms.saturating_sub(before.at_ms);
    new.written.is_some()
        && new.written == old.written
        && after.cpu_ms.abs_diff(before.cpu_ms) * 100 < elapsed_ms * BUSY_CPU_PERCENT
        && after.gpus.iter().all(|gpu| gpu.percent < Some(BUSY_GPU_PERCENT))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the minute at which a gang of two replicas is stopped, within an hour. The first
    /// replica is idle, and `second` changes an idle reading of the other at each minute.
    fn minute_of_stop(second: impl Fn(u64, &mut wire::MeasuredReplica)) -> Option<u64> {
        let ids = [1, 2].map(|rank| ReplicaId { job: JobId(1), rank: Rank(rank) });
        let start = Instant::now();
        let mut activity = Activity::default();
        (0..60).find(|minute| {
            let usage =
                wire::Usage { at_ms: minute * 60_000, cpu_ms: minute * 100, ..Default::default() };
            let idle = wire::MeasuredReplica {
                usage: Some(usage),
                written: Some(0),
                ..Default::default()
            };
            let mut other = idle.clone();
            second(*minute, &mut other);
            let awaited = [((JobId(1), Fence::default()), ids.to_vec())];
            let readings = [(ids[0], idle), (ids[1], other)];
            let now = start + Duration::from_secs(minute * 60);
            !activity.update(awaited.into(), readings.into(), now).is_empty()
        })
    }

    #[test]
    fn a_gang_is_stopped_ten_minutes_after_its_last_sign_of_work() {
        assert_eq!(minute_of_stop(|_, _| {}), Some(10));
        assert_eq!(minute_of_stop(|minute, it| it.written = Some(minute.min(25))), Some(35));
        assert_eq!(minute_of_stop(|minute, it| it.written = Some(minute / 9)), None);
        assert_eq!(
            minute_of_stop(|minute, it| it.usage.as_mut().unwrap().cpu_ms = minute * 3000),
            None
        );
        let gpu = wire::GpuUsage { percent: Some(40), ..Default::default() };
        assert_eq!(minute_of_stop(|_, it| it.usage.as_mut().unwrap().gpus.push(gpu)), None);
    }

    #[test]
    fn a_replica_that_cannot_be_measured_is_not_taken_for_idle() {
        assert_eq!(minute_of_stop(|_, it| it.written = None), None);
        assert_eq!(minute_of_stop(|_, it| it.usage = None), None);
    }
}
