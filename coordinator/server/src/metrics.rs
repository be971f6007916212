//! The coordinator's metrics, in Prometheus conventions: base units in the names, finite labels
//! only.

mod queues;
mod site_certificates;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use muster_apiserver::{DISK_PRESSURE, PendingReasons};
use muster_driver::Clock;
use muster_gateway::Meters;
use muster_model::finding::{FindingKind, FindingPhase};
use muster_model::{JobPhase, NodeFaultKind};
use muster_state::State;
use muster_trust::{ConnectionCounts, Identity, SiteCertificates};
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry, Unit};

pub(crate) use queues::QueueMetrics;

use self::site_certificates::SiteMetrics;
use crate::backup::BackupMetrics;

/// A job's phase as a label.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PhaseLabel {
    phase: &'static str,
}

/// The condition of a node's fault as a label.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ConditionLabel {
    condition: &'static str,
}

/// The kind of a finding as a label.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct KindLabel {
    kind: &'static str,
}

/// A listener's name as a label. The exported label name is `door`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct ListenerLabel {
    door: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct RefusalLabel {
    door: &'static str,
    reason: &'static str,
}

/// The sources that are sampled at each scrape.
#[derive(Debug, Default)]
struct Sources {
    listeners: Vec<(&'static str, Arc<ConnectionCounts>)>,
    certificate: Option<Identity>,
    site: SiteCertificates,
    disk: PathBuf,
}

/// The coordinator's metrics and their registry.
#[derive(Debug, Clone)]
pub(crate) struct Metrics {
    registry: Arc<Registry>,
    /// The metrics of the Raft driver.
    pub(crate) driver: muster_driver::Metrics,
    pub(crate) queues: QueueMetrics,
    pub(crate) gateway: Meters,
    pub(crate) backups: BackupMetrics,
    /// Agents with a session.
    pub(crate) sessions: Gauge,
    /// Open watches.
    pub(crate) watchers: Gauge,
    /// Logs being read.
    pub(crate) log_readers: Gauge,
    /// Jobs by phase.
    jobs: Family<PhaseLabel, Gauge>,
    findings: Family<KindLabel, Gauge>,
    productive: Gauge,
    held: Gauge,
    connections: Family<ListenerLabel, Gauge>,
    accepted: Family<ListenerLabel, Counter>,
    rejected: Family<RefusalLabel, Counter>,
    expiry: Gauge,
    site: SiteMetrics,
    disk_free: Gauge,
    full_nodes: Gauge,
    faulty_nodes: Family<ConditionLabel, Gauge>,
    sources: Arc<Mutex<Sources>>,
}

/// Creates and registers a metric.
fn add<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

fn add_with_unit(registry: &mut Registry, name: &str, help: &str, unit: Unit) -> Gauge {
    let gauge = Gauge::default();
    registry.register_with_unit(name, help, unit, gauge.clone());
    gauge
}

impl Metrics {
    /// Creates and registers all metrics.
    pub(crate) fn new() -> Self {
        let mut registry = Registry::with_prefix("muster");
        let all = &mut registry;
        Self {
            driver: muster_driver::Metrics::register(all),
            queues: QueueMetrics::register(all),
            gateway: Meters::register(all),
            backups: BackupMetrics::register(all),
            site: SiteMetrics::register(all),
            sessions: add(all, "agent_sessions", "Agents with a session"),
            watchers: add(all, "watchers", "Open watches"),
            log_readers: add(all, "log_readers", "Logs being read"),
            jobs: add(all, "jobs", "Jobs by phase"),
            findings: add(all, "findings", "Current findings of unfinished jobs"),
            full_nodes: add(all, "nodes_with_full_disk", "Nodes whose disk is full"),
            faulty_nodes: add(all, "nodes_with_fault", "Nodes by fault"),
            connections: add(all, "door_connections", "Open connections"),
            accepted: add(all, "door_accepted", "Connections accepted"),
            rejected: add(all, "door_refused", "Connections refused"),
            expiry: add_with_unit(
                all,
                "certificate_expiry_timestamp",
                "Expiry of this member's certificate, in Unix time",
                Unit::Seconds,
            ),
            disk_free: add_with_unit(
                all,
                "disk_free",
                "Free space on the file system of the Raft log",
                Unit::Bytes,
            ),
            productive: add_with_unit(
                all,
                "training_productive",
                "Time spent on steps that were not lost, summed over the replicas of unfinished jobs",
                Unit::Seconds,
            ),
            held: add_with_unit(
                all,
                "training_held",
                "Time spent on nodes, summed over the replicas of unfinished jobs",
                Unit::Seconds,
            ),
            sources: Arc::default(),
            registry: Arc::new(registry),
        }
    }

    /// Exports the connection counts of a listener.
    pub(crate) fn track_listener(&self, name: &'static str, counts: Arc<ConnectionCounts>) {
        self.sources().listeners.push((name, counts));
    }

    /// Exports the expiry times of the member's certificate and of the site's.
    pub(crate) fn track_certificates(&self, identity: Identity, site: SiteCertificates) {
        let mut sources = self.sources();
        sources.certificate = Some(identity);
        sources.site = site;
    }

    /// Exports the free space of the file system that contains `dir`.
    pub(crate) fn track_disk(&self, dir: PathBuf) {
        self.sources().disk = dir;
    }

    /// Updates the metrics derived from the state: nodes with a full disk or a fault, jobs by
    /// phase, findings, total goodput and queues. `pending` is `None` on a follower.
    fn update_from_state(&self, state: &State, pending: Option<&PendingReasons>) {
        self.queues.update(state, pending);
        let nodes = state.tables().nodes.iter();
        let full = nodes
            .filter(|(_, node)| node.taints.iter().any(|mark| mark.taint.key == DISK_PRESSURE));
        self.full_nodes.set(i64::try_from(full.count()).unwrap_or(i64::MAX));

        for kind in NodeFaultKind::ALL {
            let nodes = state.tables().nodes.iter();
            let faulty = nodes
                .filter(|(_, node)| node.faults.iter().any(|active| active.fault.kind == kind));
            let label = ConditionLabel { condition: kind.condition() };
            let count = i64::try_from(faulty.count()).unwrap_or(i64::MAX);
            self.faulty_nodes.get_or_create(&label).set(count);
        }

        let mut counts: BTreeMap<&'static str, i64> =
            JobPhase::ALL.map(|phase| (phase.as_str(), 0)).into();
        let statuses = state.tables().statuses.iter();
        for (_, status) in statuses.filter(|(id, _)| !state.is_earlier_run(**id)) {
            *counts.entry(status.phase.as_str()).or_default() += 1;
        }
        for (_, job) in state.tables().archive.iter().filter(|(_, job)| !job.key.is_earlier_run()) {
            *counts.entry(job.phase.as_str()).or_default() += 1;
        }
        for (phase, count) in counts {
            self.jobs.get_or_create(&PhaseLabel { phase }).set(count);
        }

        let unfinished = state.tables().statuses.iter().filter(|(_, it)| !it.phase.is_final());
        let findings = unfinished.flat_map(|(id, _)| state.findings(*id));
        let mut counts: BTreeMap<FindingKind, i64> = FindingKind::ALL.map(|kind| (kind, 0)).into();
        for shown in findings.filter(|shown| shown.phase == FindingPhase::Current) {
            *counts.entry(shown.finding.kind).or_default() += 1;
        }
        for (kind, count) in counts {
            self.findings.get_or_create(&KindLabel { kind: kind.as_str() }).set(count);
        }

        let mut productive = 0;
        let mut held = 0;
        for (id, timeline) in state.tables().timelines.iter() {
            if let (Some(job), Some(status)) = (state.job(*id), state.status(*id))
                && !status.phase.is_final()
            {
                let goodput = timeline.goodput(Clock.now());
                let size = u64::from(job.gang.size());
                productive += goodput.productive.0 * size;
                held += goodput.held.0 * size;
            }
        }

        self.productive.set(i64::try_from(productive / 1000).unwrap_or(i64::MAX));
        self.held.set(i64::try_from(held / 1000).unwrap_or(i64::MAX));
    }

    fn sources(&self) -> MutexGuard<'_, Sources> {
        self.sources.lock()
    }

    fn sample_sources(&self, sources: &Sources) {
        for (door, counts) in &sources.listeners {
            let label = ListenerLabel { door };
            let open = i64::try_from(counts.open()).unwrap_or(i64::MAX);
            self.connections.get_or_create(&label).set(open);
            self.accepted.get_or_create(&label).inner().store(counts.accepted(), Relaxed);
            let refused = [
                ("full", counts.over_limit()),
                ("silent", counts.timed_out()),
                ("handshake", counts.failed()),
            ];
            for (reason, count) in refused {
                let label = RefusalLabel { door, reason };
                self.rejected.get_or_create(&label).inner().store(count, Relaxed);
            }
        }
        if let Some(identity) = &sources.certificate {
            let end = identity.expires().duration_since(UNIX_EPOCH).unwrap_or_default();
            self.expiry.set(i64::try_from(end.as_secs()).unwrap_or(i64::MAX));
        }
        self.site.update(&sources.site);
        if let Ok(free) = muster_store::free_bytes(&sources.disk) {
            self.disk_free.set(i64::try_from(free).unwrap_or(i64::MAX));
        }
    }

    /// Encodes the metrics in the OpenMetrics text format.
    pub(crate) fn encode(
        &self,
        state: &State,
        pending: Option<&PendingReasons>,
    ) -> Result<String, std::fmt::Error> {
        // The lock also keeps a concurrent scrape from seeing gauges that are being summed.
        let sources = self.sources();
        self.sample_sources(&sources);
        self.update_from_state(state, pending);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry)?;
        Ok(text)
    }
}
