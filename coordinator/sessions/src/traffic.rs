//! The recent traffic of each service at all members, which the leader keeps for the web page.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use muster_driver::Clock;
use muster_model::routes::BackendName;
use muster_model::{ObjectKey, Timestamp};
use muster_proto::v1::BackendLoad;
use parking_lot::Mutex;
use serde::Serialize;

/// The upper bounds of the latency histogram's buckets, in seconds. One more takes the rest.
pub const LATENCY_BOUNDS: [f64; 16] = [
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0,
];
pub const LATENCY_BUCKETS: usize = LATENCY_BOUNDS.len() + 1;
/// The time between two points of a history.
const STEP_MILLIS: u64 = 10_000;
/// The number of steps that are kept.
const HISTORY_STEPS: u64 = 180;
/// The number of steps that the current figures cover, besides the one under way.
const CURRENT_STEPS: u64 = 5;

/// The traffic during some time.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Figures {
    pub requests_per_second: f64,
    /// Responses with a status of 500 or above.
    pub errors_per_second: f64,
    /// The average number of requests that wait or are being handled.
    pub in_flight: f64,
    /// The median time until the start of a response, or `None` without responses.
    pub p50_ms: Option<f64>,
    pub p99_ms: Option<f64>,
}

/// The traffic during the ten seconds before `at`.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Point {
    pub at: Timestamp,
    pub figures: Figures,
}

#[derive(Debug, Clone, Copy, Default)]
struct Sums {
    requests: u32,
    errors: u32,
    busy_micros: u64,
    latencies: [u32; LATENCY_BUCKETS],
}

impl Sums {
    fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.errors += other.errors;
        self.busy_micros += other.busy_micros;
        self.latencies.iter_mut().zip(other.latencies).for_each(|(sum, count)| *sum += count);
    }

    fn figures(&self, span_millis: u64) -> Figures {
        let seconds = span_millis.max(1000) as f64 / 1e3;
        Figures {
            requests_per_second: f64::from(self.requests) / seconds,
            errors_per_second: f64::from(self.errors) / seconds,
            in_flight: self.busy_micros as f64 / 1e6 / seconds,
            p50_ms: self.quantile_millis(0.5),
            p99_ms: self.quantile_millis(0.99),
        }
    }

    /// Interpolates within a bucket, as Prometheus does.
    fn quantile_millis(&self, quantile: f64) -> Option<f64> {
        let total = self.latencies.iter().map(|count| f64::from(*count)).sum::<f64>();
        let mut rank = total * quantile;
        let mut lower = 0.0;
        for (count, upper) in self.latencies.map(f64::from).into_iter().zip(LATENCY_BOUNDS) {
            if count > 0.0 && rank <= count {
                return Some(1e3 * (lower + (upper - lower) * rank / count));
            }
            (rank, lower) = (rank - count, upper);
        }
        (total > 0.0).then_some(1e3 * lower)
    }
}

#[derive(Debug)]
struct Bucket {
    /// The number of the step since the epoch.
    step: u64,
    /// When the first load in it began.
    start_millis: u64,
    sums: Sums,
}

/// Returns the figures of the last minute, or `None` if no bucket is that recent.
fn recent_figures<'b>(buckets: impl Iterator<Item = &'b Bucket>, now: u64) -> Option<Figures> {
    let first = (now / STEP_MILLIS).saturating_sub(CURRENT_STEPS);
    let mut sums = Sums::default();
    let mut start = u64::MAX;
    for bucket in buckets.filter(|bucket| bucket.step >= first) {
        sums.add(&bucket.sums);
        start = start.min(bucket.start_millis);
    }
    (start != u64::MAX).then(|| sums.figures(now.saturating_sub(start)))
}

type Series = BTreeMap<BackendName, VecDeque<Bucket>>;

/// The traffic of the last half hour. It is empty except on the leader, and cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Traffic(Arc<Mutex<BTreeMap<ObjectKey, Series>>>);

impl Traffic {
    /// Returns the figures of the last minute for each backend of an object that had requests. A
    /// graph counts as a backend with the name of its route.
    pub fn figures(&self, object: &ObjectKey) -> BTreeMap<BackendName, Figures> {
        let now = Clock.now().0;
        let objects = self.0.lock();
        let backends = objects.get(object).into_iter().flatten();
        backends
            .filter_map(|(name, buckets)| {
                Some((name.clone(), recent_figures(buckets.iter(), now)?))
            })
            .collect()
    }

    /// Returns the figures of the last minute for some backends of an object together.
    pub fn total(
        &self,
        object: &ObjectKey,
        counts: impl Fn(&BackendName) -> bool,
    ) -> Option<Figures> {
        let objects = self.0.lock();
        let backends = objects.get(object)?.iter().filter(|(name, _)| counts(name));
        recent_figures(backends.flat_map(|(_, buckets)| buckets), Clock.now().0)
    }

    /// Returns the figures of some backends of an object together, from its first request on.
    pub fn history(&self, object: &ObjectKey, counts: impl Fn(&BackendName) -> bool) -> Vec<Point> {
        let current = Clock.now().0 / STEP_MILLIS;
        let mut steps: BTreeMap<u64, Sums> = BTreeMap::new();
        let objects = self.0.lock();
        let backends = objects.get(object).into_iter().flatten().filter(|(name, _)| counts(name));
        for bucket in backends.flat_map(|(_, buckets)| buckets) {
            steps.entry(bucket.step).or_default().add(&bucket.sums);
        }
        let first = steps.keys().next().copied().unwrap_or(current);
        let point = |step: u64| Point {
            at: Timestamp((step + 1) * STEP_MILLIS),
            figures: steps.get(&step).copied().unwrap_or_default().figures(STEP_MILLIS),
        };
        (first.max(current.saturating_sub(HISTORY_STEPS))..current).map(point).collect()
    }

    /// Adds the load that a member has reported for a backend.
    pub fn record(
        &self,
        object: &ObjectKey,
        backend: &BackendName,
        load: &BackendLoad,
        now: Timestamp,
    ) {
        let latencies =
            std::array::from_fn(|index| load.latencies.get(index).copied().unwrap_or(0));
        let BackendLoad { requests, errors, busy_micros, .. } = *load;
        let sums = Sums { requests, errors, busy_micros, latencies };
        let step = now.0 / STEP_MILLIS;
        let mut objects = self.0.lock();
        let series = objects.entry(object.clone()).or_default();
        let buckets = series.entry(backend.clone()).or_default();
        match buckets.back_mut().filter(|bucket| bucket.step >= step) {
            Some(bucket) => bucket.sums.add(&sums),
            None => {
                let start_millis = now.0.saturating_sub(load.span_micros / 1000);
                buckets.push_back(Bucket { step, start_millis, sums });
                series.retain(|_, buckets| {
                    buckets.retain(|bucket| bucket.step + HISTORY_STEPS >= step);
                    !buckets.is_empty()
                });
            }
        }
    }

    pub fn forget(&self, object: &ObjectKey) {
        self.0.lock().remove(object);
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_interpolated_within_their_bucket() {
        let mut sums = Sums::default();
        assert_eq!(sums.quantile_millis(0.5), None);
        sums.latencies[3] = 10;
        assert!((sums.quantile_millis(0.5).unwrap() - 7.5).abs() < 1e-9);
        sums.latencies[LATENCY_BUCKETS - 1] = 1;
        assert_eq!(sums.quantile_millis(0.99), Some(300_000.0));
    }
}
