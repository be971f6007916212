//! The metrics of allocation, waiting and preemption, by queue.
//!
//! `/metrics` needs no token, so the only label is the name of a ClusterQueue, which an admin has
//! chosen.

use std::sync::atomic::AtomicU64;

use muster_apiserver::PendingReasons;
use muster_driver::Clock;
use muster_model::queues::QueueName;
use muster_model::{GangPhase, Timestamp};
use muster_state::{Change, Changes, EndReason, State};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};

/// From a second to a week.
const WAIT_BUCKETS: [f64; 10] =
    [1.0, 10.0, 60.0, 300.0, 900.0, 3600.0, 14_400.0, 43_200.0, 86_400.0, 604_800.0];

/// A queue's name as a label. It is empty for jobs outside of queues.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct QueueLabel {
    queue: String,
}

impl QueueLabel {
    fn of(queue: Option<&QueueName>) -> Self {
        Self { queue: queue.map(ToString::to_string).unwrap_or_default() }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct QueueMetrics {
    allocated_gpus: Family<QueueLabel, Gauge<f64, AtomicU64>>,
    waiting_jobs: Family<QueueLabel, Gauge>,
    longest_wait: Family<QueueLabel, Gauge<f64, AtomicU64>>,
    waits: Family<QueueLabel, Histogram, fn() -> Histogram>,
    preemptions: Family<QueueLabel, Counter>,
    /// Entries from before this time are not counted, because a member applies its log again when
    /// it starts.
    created: Timestamp,
}

impl QueueMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self {
            allocated_gpus: Family::default(),
            waiting_jobs: Family::default(),
            longest_wait: Family::default(),
            waits: Family::new_with_constructor(|| Histogram::new(WAIT_BUCKETS)),
            preemptions: Family::default(),
            created: Clock.now(),
        };
        let Self { allocated_gpus, waiting_jobs, longest_wait, waits, preemptions, .. } =
            metrics.clone();
        let registry = registry.sub_registry_with_prefix("scheduler");
        registry.register("allocated_gpus", "GPUs that jobs hold", allocated_gpus);
        registry.register("waiting_jobs", "Jobs that wait, as known to the leader", waiting_jobs);
        registry.register("preemptions", "Attempts that ended by preemption", preemptions);
        let help = "How long the longest-waiting job in line has waited, as known to the leader";
        registry.register_with_unit("longest_wait", help, Unit::Seconds, longest_wait);
        registry.register_with_unit("wait", "Time in line before a start", Unit::Seconds, waits);
        metrics
    }

    /// Counts the starts and preemptions of a committed entry.
    pub(crate) fn observe(&self, changes: &Changes) {
        for change in changes.iter() {
            match change {
                Change::Allocation(_, Some(allocation)) => {
                    let record = &allocation.record;
                    let is_new = record.start == record.end && record.start >= self.created;
                    if let Some(wait) = record.wait()
                        && is_new
                    {
                        let label = QueueLabel::of(record.queue.as_ref());
                        self.waits.get_or_create(&label).observe(wait.0 as f64 / 1000.0);
                    }
                }
                Change::UsageRecord(_, Some(record))
                    if record.reason == EndReason::Preempted && record.end >= self.created =>
                {
                    self.preemptions.get_or_create(&QueueLabel::of(record.queue.as_ref())).inc();
                }
                _ => {}
            }
        }
    }

    /// Sets the gauges. `pending` is `None` on a follower.
    pub(super) fn update(&self, state: &State, pending: Option<&PendingReasons>) {
        self.allocated_gpus.clear();
        self.waiting_jobs.clear();
        self.longest_wait.clear();
        let queues =
            state.objects_of("clusterqueues.kueue.x-k8s.io").map(|(key, _)| key.name.clone());
        for label in queues.chain([String::new()]).map(|queue| QueueLabel { queue }) {
            self.allocated_gpus.get_or_create(&label).set(0.0);
            self.waiting_jobs.get_or_create(&label).set(0);
            self.longest_wait.get_or_create(&label).set(0.0);
            self.preemptions.get_or_create(&label).inc_by(0);
        }

        for (_, allocation) in state.tables().allocations.iter() {
            let label = QueueLabel::of(allocation.record.queue.as_ref());
            let gpus = allocation.rate().milli_gpus as f64 / 1000.0;
            self.allocated_gpus.get_or_create(&label).inc_by(gpus);
        }

        let Some(pending) = pending else { return };
        let now = Clock.now();
        pending.read(|waits| {
            for (id, pending) in waits {
                let Some(gang) = state.gang(*id).filter(|gang| gang.phase == GangPhase::Waiting)
                else {
                    continue;
                };
                let label = QueueLabel::of(pending.queue.as_ref());
                self.waiting_jobs.get_or_create(&label).inc();
                if pending.position.is_some() {
                    let longest = self.longest_wait.get_or_create(&label);
                    longest.set(longest.get().max(now.since(gang.since).0 as f64 / 1000.0));
                }
            }
        });
    }
}
