//! The meters of all backends, and their Prometheus metrics. Series end with their backend.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use muster_proto::v1::BackendLoad;
use muster_sessions::traffic::LATENCY_BOUNDS;
use muster_state::State;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Registry, Unit};
use tokio::sync::Notify;

use crate::backend::{BackendId, ready_replicas};
use crate::meter::{Meter, Totals};

/// The meters of a member's gateway; cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Meters {
    shared: Arc<Mutex<Shared>>,
    activity: Arc<Notify>,
    urgency: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Arc<State>,
    meters: BTreeMap<BackendId, Arc<Meter>>,
}

impl Meters {
    /// Creates the meters, and exports them through `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let meters = Self::default();
        registry.register_collector(Box::new(meters.clone()));
        meters
    }

    pub(crate) fn meter(&self, id: &BackendId) -> Arc<Meter> {
        let create = || Arc::new(Meter::new(id.clone(), Arc::clone(&self.activity)));
        Arc::clone(self.shared.lock().meters.entry(id.clone()).or_insert_with(create))
    }

    /// Drops the meters of backends that are gone.
    pub(crate) fn update(&self, new: Arc<State>) {
        let mut shared = self.shared.lock();
        let old = std::mem::replace(&mut shared.state, Arc::clone(&new));
        if new.tables().routings.changed_since(&old.tables().routings).next().is_some() {
            shared.meters.retain(|id, _| id.exists(&new));
        }
    }

    pub(crate) fn take_loads(&self) -> Vec<BackendLoad> {
        self.shared.lock().meters.values().filter_map(|meter| meter.take_load()).collect()
    }

    /// Waits until a backend gets a request after a pause.
    pub(crate) async fn activity(&self) {
        self.activity.notified().await;
    }

    /// Asks for a report without delay, because a request waits for a backend's first replica.
    pub(crate) fn report_now(&self) {
        self.urgency.notify_one();
    }

    pub(crate) async fn urgency(&self) {
        self.urgency.notified().await;
    }
}

type Labels = Vec<(&'static str, String)>;

fn labels(id: &BackendId) -> Labels {
    vec![
        ("namespace", id.object.namespace.clone()),
        ("service", id.object.name.clone()),
        ("revision", id.name.0.clone()),
    ]
}

fn with(labels: &Labels, name: &'static str, value: impl ToString) -> Labels {
    let mut labels = labels.clone();
    labels.push((name, value.to_string()));
    labels
}

impl Collector for Meters {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let shared = self.shared.lock();
        let state = Arc::clone(&shared.state);
        let totals: Vec<(Labels, Totals)> =
            shared.meters.iter().map(|(id, meter)| (labels(id), meter.totals())).collect();
        drop(shared);
        encode_requests(&mut encoder, &totals)?;
        let help = "Replicas of a revision that are desired, and that are ready";
        let mut family =
            encoder.encode_descriptor("service_replicas", help, None, MetricType::Gauge)?;
        for (object, routing) in state.tables().routings.iter() {
            for (name, backend) in &routing.backends {
                let id = BackendId { object: object.clone(), name: name.clone() };
                let desired = id.desired_replicas(&state);
                let ready = ready_replicas(&state, backend);
                for (kind, count) in [("desired", desired), ("ready", ready)] {
                    family
                        .encode_family(&with(&labels(&id), "state", kind))?
                        .encode_gauge(&count)?;
                }
            }
        }
        Ok(())
    }
}

fn encode_requests(encoder: &mut DescriptorEncoder<'_>, all: &[(Labels, Totals)]) -> fmt::Result {
    let help = "Requests to a revision by their status; 499 if the client left first";
    let mut family =
        encoder.encode_descriptor("gateway_requests", help, None, MetricType::Counter)?;
    for (labels, totals) in all {
        for (code, count) in &totals.responses {
            let labels = with(labels, "code", code);
            family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(count, None)?;
        }
    }

    let name = "gateway_request_duration";
    let help = "Time until the start of a response";
    let mut family =
        encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?;
    for (labels, totals) in all {
        let bounds = LATENCY_BOUNDS.into_iter().chain([f64::MAX]);
        let buckets: Vec<(f64, u64)> = bounds.zip(totals.latencies).collect();
        let sum = totals.latency_sum.as_secs_f64();
        let count = totals.latencies.iter().sum();
        family.encode_family(labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
    }

    let name = "gateway_requests_in_flight";
    let help = "Requests that wait or are being handled";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (labels, totals) in all {
        family.encode_family(labels)?.encode_gauge(&totals.in_flight)?;
    }

    let name = "gateway_lost_log_events";
    let help = "Events that a logger could not deliver";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (labels, totals) in all.iter().filter(|(_, totals)| totals.lost_events > 0) {
        family
            .encode_family(labels)?
            .encode_counter::<NoLabelSet, _, u64>(&totals.lost_events, None)?;
    }

    Ok(())
}
