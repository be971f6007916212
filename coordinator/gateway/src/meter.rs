//! Measures the requests of one backend at this member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use muster_proto::v1::BackendLoad;
use muster_sessions::traffic::{LATENCY_BOUNDS, LATENCY_BUCKETS};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::backend::BackendId;
use crate::body::Observer;
use crate::logger::DeliveryError;
use crate::refusal::{Outcome, Refusal};

/// The status under which a request is counted if its client leaves first, as in nginx.
const CLIENT_CLOSED: u16 = 499;

/// What has happened since the gateway started.
#[derive(Debug, Clone, Default)]
pub(crate) struct Totals {
    pub(crate) in_flight: u32,
    /// Responses by their status.
    pub(crate) responses: BTreeMap<u16, u64>,
    pub(crate) latencies: [u64; LATENCY_BUCKETS],
    pub(crate) latency_sum: Duration,
    pub(crate) lost_events: u64,
}

/// What has happened since the last report.
#[derive(Debug)]
struct Period {
    start: Instant,
    /// The time up to which `busy` is summed.
    counted: Instant,
    busy: Duration,
    requests: u32,
    errors: u32,
    latencies: [u32; LATENCY_BUCKETS],
    log_error: String,
}

impl Period {
    fn new(start: Instant) -> Self {
        Self {
            start,
            counted: start,
            busy: Duration::ZERO,
            requests: 0,
            errors: 0,
            latencies: [0; LATENCY_BUCKETS],
            log_error: String::new(),
        }
    }
}

#[derive(Debug, Default)]
struct Counts {
    totals: Totals,
    /// `None` while there is nothing to report.
    period: Option<Period>,
}

#[derive(Debug)]
pub(crate) struct Meter {
    id: BackendId,
    counts: Mutex<Counts>,
    /// Notified when there is something to report after a pause.
    activity: Arc<Notify>,
}

impl Meter {
    pub(crate) fn new(id: BackendId, activity: Arc<Notify>) -> Self {
        Self { id, counts: Mutex::default(), activity }
    }

    fn record(&self, change: impl FnOnce(&mut Totals, &mut Period)) {
        let mut counts = self.counts.lock();
        let Counts { totals, period } = &mut *counts;
        let now = Instant::now();
        let period = period.get_or_insert_with(|| {
            self.activity.notify_one();
            Period::new(now)
        });
        period.busy += (now - period.counted) * totals.in_flight;
        period.counted = now;
        change(totals, period);
    }

    /// Counts a request as load until the result is dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> Measurement {
        self.record(|totals, period| {
            totals.in_flight += 1;
            period.requests += 1;
        });
        Measurement { meter: Arc::clone(self), started: Instant::now(), is_concluded: false }
    }

    pub(crate) fn lose_event(&self, error: &DeliveryError) {
        self.record(|totals, period| {
            totals.lost_events += 1;
            period.log_error = error.to_string();
        });
    }

    pub(crate) fn totals(&self) -> Totals {
        self.counts.lock().totals.clone()
    }

    /// Returns the load since the previous call, unless there was none.
    pub(crate) fn take_load(&self) -> Option<BackendLoad> {
        let mut counts = self.counts.lock();
        let period = counts.period.take()?;
        let now = Instant::now();
        let busy = period.busy + (now - period.counted) * counts.totals.in_flight;
        if busy.is_zero() && period.requests == 0 && period.log_error.is_empty() {
            return None;
        }
        counts.period = Some(Period::new(now));
        Some(BackendLoad {
            resource: self.id.object.resource.clone(),
            namespace: self.id.object.namespace.clone(),
            name: self.id.object.name.clone(),
            backend: self.id.name.0.clone(),
            span_micros: (now - period.start).as_micros() as u64,
            busy_micros: busy.as_micros() as u64,
            requests: period.requests,
            errors: period.errors,
            latencies: period.latencies.to_vec(),
            log_error: period.log_error,
        })
    }
}

/// A request that counts as load.
pub(crate) struct Measurement {
    meter: Arc<Meter>,
    started: Instant,
    is_concluded: bool,
}

impl Measurement {
    /// Records the start of the response. The request is load until the response's body has ended.
    pub(crate) fn conclude(mut self, mut outcome: Outcome) -> Outcome {
        self.is_concluded = true;
        let status: StatusCode = match &outcome {
            Ok(response) => response.status(),
            // The request is counted by the backend that gets it next.
            Err(Refusal::Retired) => return outcome,
            Err(refusal) => refusal.status(),
        };
        let latency = self.started.elapsed();
        let bucket = LATENCY_BOUNDS.partition_point(|bound| *bound < latency.as_secs_f64());
        self.meter.record(|totals, period| {
            *totals.responses.entry(status.as_u16()).or_default() += 1;
            totals.latencies[bucket] += 1;
            totals.latency_sum += latency;
            period.latencies[bucket] += 1;
            period.errors += u32::from(status.is_server_error());
        });
        if let Ok(response) = &mut outcome {
            response.body_mut().observe(Box::new(self));
        }
        outcome
    }
}

impl Observer for Measurement {}

impl Drop for Measurement {
    fn drop(&mut self) {
        self.meter.record(|totals, _| {
            totals.in_flight -= 1;
            if !self.is_concluded {
                *totals.responses.entry(CLIENT_CLOSED).or_default() += 1;
            }
        });
    }
}
