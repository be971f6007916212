//! Metrics of consensus and its storage.

use std::sync::atomic::{AtomicI64, AtomicU64};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

/// The metrics that the Raft thread updates.
#[derive(Debug, Clone)]
pub struct Metrics {
    pub(crate) commit_seconds: Histogram,
    pub(crate) fsync_seconds: Histogram,
    pub(crate) batch_commands: Histogram,
    pub(crate) entries: Counter,
    pub(crate) refused: Counter,
    pub(crate) leader_changes: Counter,
    pub(crate) is_leader: Gauge,
    pub(crate) applied_index: Gauge<i64, AtomicI64>,
    pub(crate) queue_depth: Gauge,
    pub(crate) log_bytes: Gauge,
    pub(crate) snapshots: Counter<u64, AtomicU64>,
}

impl Metrics {
    /// Creates the metrics and adds them to `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let latency = || Histogram::new(exponential_buckets(0.000_05, 2.0, 18));
        let metrics = Self {
            commit_seconds: latency(),
            fsync_seconds: latency(),
            batch_commands: Histogram::new(exponential_buckets(1.0, 2.0, 11)),
            entries: Counter::default(),
            refused: Counter::default(),
            leader_changes: Counter::default(),
            is_leader: Gauge::default(),
            applied_index: Gauge::default(),
            queue_depth: Gauge::default(),
            log_bytes: Gauge::default(),
            snapshots: Counter::default(),
        };

        let m = &metrics;
        registry.register_with_unit(
            "commit_latency",
            "Time from deciding an entry to its commit",
            Unit::Seconds,
            m.commit_seconds.clone(),
        );

        registry.register_with_unit(
            "log_fsync_latency",
            "Time of one write and fsync of the log",
            Unit::Seconds,
            m.fsync_seconds.clone(),
        );

        registry.register("entry_commands", "Commands in one entry", m.batch_commands.clone());
        registry.register("entries_committed", "Entries committed", m.entries.clone());
        registry.register("commands_refused", "Commands refused", m.refused.clone());
        registry.register("leader_changes", "Leader changes seen", m.leader_changes.clone());
        registry.register("is_leader", "Whether this member leads", m.is_leader.clone());
        registry.register("applied_index", "Index applied last", m.applied_index.clone());
        registry.register("queue_depth", "Commands that wait", m.queue_depth.clone());
        registry.register("snapshots_written", "Snapshots written", m.snapshots.clone());

        registry.register_with_unit(
            "log_size",
            "Size of the log on disk",
            Unit::Bytes,
            m.log_bytes.clone(),
        );

        metrics
    }
}
