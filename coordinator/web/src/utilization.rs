//! The measured use of GPUs, CPUs and memory over time. The leader polls the agents and keeps the
//! history in memory only, so a new leader starts without one.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use muster_apiserver::RestContext;
use muster_driver::{Clock, DriverError};
use muster_model::{JobId, Millis, NodeId, Rank, Timestamp};
use muster_proto::v1 as wire;
use muster_proto::v1::{answer, question};
use muster_state::State;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::sync::watch;

const POLL_INTERVAL: Millis = Millis(5000);
const AGENT_TIMEOUT: Duration = Duration::from_secs(2);
/// An older reading is not shown as the current one.
const MAX_READING_AGE: Millis = Millis(3 * POLL_INTERVAL.0);
const MAX_BUCKETS: usize = 180;
/// With [`MAX_BUCKETS`], this gives a node a history of two hours. That of a job covers its whole
/// life.
const MAX_NODE_BUCKET_WIDTH: Millis = Millis(40_000);
/// Further ranks have only a current reading, and count towards the mean of their job.
const MAX_RANK_HISTORIES: usize = 2048;
/// How many jobs keep their history after their ranks have stopped.
const MAX_STOPPED_JOBS: usize = 200;
/// A larger job keeps only its mean after its ranks have stopped.
pub(super) const MAX_CHARTED_RANKS: usize = 8;

/// The history of all nodes and jobs.
#[derive(Debug, Default)]
pub(super) struct Utilization {
    records: Mutex<Records>,
    changes: watch::Sender<()>,
}

#[derive(Debug, Default)]
pub(super) struct Records {
    pub(super) nodes: BTreeMap<NodeId, Meter>,
    pub(super) jobs: BTreeMap<JobId, JobRecord>,
}

#[derive(Debug, Default)]
pub(super) struct JobRecord {
    /// The mean over the ranks.
    pub(super) mean: Meter,
    pub(super) ranks: BTreeMap<Rank, Meter>,
}

/// The latest reading and the history of a node, rank or job.
#[derive(Debug, Default)]
pub(super) struct Meter {
    /// The agent's last answer, which is the baseline for the next CPU time.
    measured: wire::Usage,
    latest: Bucket,
    buckets: VecDeque<Bucket>,
    /// How often the width of the buckets has been doubled.
    doublings: u32,
}

/// The mean of some readings.
#[derive(Debug, Clone, Copy, Default)]
struct Bucket {
    /// The time of the last reading.
    at: Timestamp,
    count: u32,
    /// Busy cores, MiB of memory, the mean percentage of the GPUs, and MiB of GPU memory. NaN is
    /// unknown.
    values: [f32; 4],
}

impl Utilization {
    /// Polls the agents whenever this member is the leader.
    pub(super) async fn record(&self, context: &RestContext) -> Result<Infallible, DriverError> {
        let mut ticks = tokio::time::interval(Duration::from_millis(POLL_INTERVAL.0));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            context.driver.leads().await?;
            ticks.tick().await;
            let about = question::About::Usage(wire::UsageWanted {});
            let answers = context.calls.ask_all(about, AGENT_TIMEOUT).await.into_iter();
            let measured = answers.filter_map(|(node, answer)| match answer {
                answer::What::Usage(measured) => Some((node, measured)),
                _ => None,
            });
            self.records().add_round(&context.driver.applied(), measured.collect(), Clock.now());
            self.changes.send_replace(());
        }
    }

    pub(super) fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock()
    }

    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }
}

impl Records {
    fn add_round(&mut self, state: &State, round: Vec<(NodeId, wire::Measured)>, now: Timestamp) {
        let meters = self.jobs.values().flat_map(|job| job.ranks.values());
        let mut histories = meters.filter(|meter| meter.has_history()).count();
        for (node, measured) in round {
            let meter = self.nodes.entry(node).or_default();
            meter.read(measured.node.unwrap_or_default(), now);
            meter.append_latest(MAX_NODE_BUCKET_WIDTH);
            for replica in measured.replicas {
                let (Some(id), Some(usage)) = (replica.replica, replica.usage) else { continue };
                let id = muster_model::ReplicaId { job: JobId(id.job), rank: Rank(id.rank) };
                if state.replica(id).is_none_or(|placed| placed.node != node) {
                    continue;
                }
                let meter = self.jobs.entry(id.job).or_default().ranks.entry(id.rank).or_default();
                meter.read(usage, now);
                if meter.has_history() || histories < MAX_RANK_HISTORIES {
                    histories += usize::from(!meter.has_history());
                    meter.append_latest(Millis(u64::MAX));
                }
            }
        }

        for job in self.jobs.values_mut() {
            let readings = job.ranks.values().map(|rank| rank.latest).filter(|one| one.at == now);
            if let Some(mean) = readings.reduce(Bucket::merge) {
                job.mean.latest = Bucket { count: 1, ..mean };
                job.mean.append_latest(Millis(u64::MAX));
            }
        }

        self.forget_old(state, now);
    }

    fn forget_old(&mut self, state: &State, now: Timestamp) {
        self.nodes.retain(|id, _| state.node(*id).is_some());
        self.jobs.retain(|id, _| state.is_archived(*id) || state.status(*id).is_some());
        let mut stopped = Vec::new();
        for (id, job) in &mut self.jobs {
            if job.ranks.len() > MAX_CHARTED_RANKS {
                job.ranks.retain(|_, rank| rank.is_current(now));
            }
            if !job.mean.is_current(now) {
                stopped.push((job.mean.latest.at, *id));
            }
        }
        stopped.sort_unstable();
        for (_, id) in stopped.iter().rev().skip(MAX_STOPPED_JOBS) {
            self.jobs.remove(id);
        }
    }
}

impl Meter {
    fn read(&mut self, usage: wire::Usage, now: Timestamp) {
        let before = &self.measured;
        // A restarted rank counts its CPU time from zero again.
        let has_baseline =
            self.is_current(now) && before.at_ms < usage.at_ms && before.cpu_ms <= usage.cpu_ms;
        let cores = if has_baseline {
            (usage.cpu_ms - before.cpu_ms) as f32 / (usage.at_ms - before.at_ms) as f32
        } else {
            f32::NAN
        };
        let mebibytes = |bytes: u64| (bytes >> 20) as f32;
        let percents = || usage.gpus.iter().filter_map(|gpu| gpu.percent).map(|one| one as f32);
        let gpu = percents().sum::<f32>() / percents().count() as f32;
        let gpu_memory = usage.gpus.iter().map(|gpu| mebibytes(gpu.memory)).reduce(|a, b| a + b);
        let values = [cores, mebibytes(usage.memory), gpu, gpu_memory.unwrap_or(f32::NAN)];
        self.latest = Bucket { at: now, count: 1, values };
        self.measured = usage;
    }

    /// Adds the latest reading to the history. A full history gets wider buckets, up to
    /// `max_width`, and then loses its oldest one.
    fn append_latest(&mut self, max_width: Millis) {
        self.append(self.latest);
        while self.buckets.len() > MAX_BUCKETS {
            if self.width() >= max_width.0 {
                self.buckets.pop_front();
                continue;
            }
            self.doublings += 1;
            for bucket in std::mem::take(&mut self.buckets) {
                self.append(bucket);
            }
        }
    }

    fn append(&mut self, bucket: Bucket) {
        let width = self.width();
        match self.buckets.back_mut().filter(|last| last.at.0 / width >= bucket.at.0 / width) {
            Some(last) => *last = last.merge(bucket),
            None => self.buckets.push_back(bucket),
        }
    }

    fn width(&self) -> u64 {
        POLL_INTERVAL.0 << self.doublings
    }

    fn is_current(&self, now: Timestamp) -> bool {
        now.since(self.latest.at) <= MAX_READING_AGE
    }

    pub(super) fn has_history(&self) -> bool {
        !self.buckets.is_empty()
    }

    /// Returns how busy the GPUs are now, in percent.
    pub(super) fn gpu_percent(&self, now: Timestamp) -> Option<u32> {
        let percent = self.latest.values[2];
        (self.is_current(now) && percent.is_finite()).then(|| percent.round() as u32)
    }

    /// Returns the current reading, in the format of the points of [`Self::history`].
    pub(super) fn current(&self, now: Timestamp) -> Option<Value> {
        self.is_current(now).then(|| self.latest.to_json())
    }

    /// Returns the last reading of each GPU.
    pub(super) fn gpus(&self) -> &[wire::GpuUsage] {
        &self.measured.gpus
    }

    /// Returns the last `max_points` of the history, and the time between two of them.
    pub(super) fn history(&self, max_points: usize) -> Value {
        let buckets = self.buckets.iter().skip(self.buckets.len().saturating_sub(max_points));
        let points: Vec<Value> = buckets.map(|bucket| bucket.to_json()).collect();
        json!({"interval": self.width(), "points": points})
    }
}

impl Bucket {
    fn merge(self, other: Self) -> Self {
        let count = self.count.saturating_add(other.count);
        let values = std::array::from_fn(|index| match (self.values[index], other.values[index]) {
            (ours, theirs) if ours.is_nan() => theirs,
            (ours, theirs) if theirs.is_nan() => ours,
            (ours, theirs) => ours + (theirs - ours) * other.count as f32 / count as f32,
        });
        Self { at: self.at.max(other.at), count, values }
    }

    /// Returns the time followed by the values. An unknown value becomes `null`.
    fn to_json(self) -> Value {
        let [cores, memory, gpu, gpu_memory] =
            self.values.map(|value| (f64::from(value) * 100.0).round() / 100.0);
        json!([self.at, cores, memory, gpu, gpu_memory])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a meter with `rounds` readings of two busy cores, 1 GiB, and GPUs at 20 and 80 %.
    fn meter(rounds: u64, max_width: Millis) -> Meter {
        let gpu = |percent| wire::GpuUsage { percent: Some(percent), ..Default::default() };
        let mut meter = Meter::default();
        for at_ms in (10..10 + rounds).map(|round| round * POLL_INTERVAL.0) {
            let gpus = vec![gpu(20), gpu(80)];
            let usage = wire::Usage { at_ms, cpu_ms: 2 * at_ms, memory: 1 << 30, gpus };
            meter.read(usage, Timestamp(at_ms));
            meter.append_latest(max_width);
        }
        meter
    }

    #[test]
    fn cores_need_two_readings_and_an_old_reading_is_not_current() {
        let meter = meter(2, MAX_NODE_BUCKET_WIDTH);
        let points = json!([[50_000, null, 1024.0, 50.0, 0.0], [55_000, 2.0, 1024.0, 50.0, 0.0]]);
        assert_eq!(meter.history(MAX_BUCKETS)["points"], points);
        assert_eq!(meter.gpu_percent(Timestamp(60_000)), Some(50));
        assert_eq!(meter.current(Timestamp(80_000)), None);
    }

    #[test]
    fn a_job_keeps_its_whole_life_and_a_node_its_last_hours() {
        let job = meter(10_000, Millis(u64::MAX));
        let node = meter(10_000, MAX_NODE_BUCKET_WIDTH);
        assert!(job.buckets.len() <= MAX_BUCKETS);
        assert_eq!(job.buckets.iter().map(|bucket| bucket.count).sum::<u32>(), 10_000);
        assert_eq!((node.buckets.len(), node.width()), (MAX_BUCKETS, MAX_NODE_BUCKET_WIDTH.0));
        assert_eq!(job.buckets[3].values, [2.0, 1024.0, 50.0, 0.0]);
    }
}
