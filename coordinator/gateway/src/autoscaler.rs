//! Turns the load of a backend into a number of replicas, by Knative's rules. It does no I/O and
//! reads no clock: times are seconds since any fixed moment.

use std::collections::{BTreeMap, VecDeque};

use muster_model::routes::{ScaleMetric, Scaling};
use muster_model::{MemberId, Millis};

const DEFAULT_CONCURRENCY_TARGET: f64 = 100.0;
const DEFAULT_RPS_TARGET: f64 = 200.0;
const DEFAULT_PERCENT_TARGET: f64 = 80.0;
/// The default delay for CPU and memory, as in Kubernetes.
const USAGE_SCALE_DOWN_DELAY: Millis = Millis(300_000);
/// CPU and memory within this share of their target change nothing.
const USAGE_TOLERANCE: f64 = 0.1;
/// Requests pile up while replicas start, so the count grows to at most this many times the ready
/// ones.
const MAX_GROWTH: u32 = 10;
/// A member whose last report is younger than this has not yet reported the time since.
const REPORT_DELAY: f64 = 1.5;
/// The shortest time over which load is averaged.
const MIN_SPAN: f64 = 1.0;

/// The load that one member has reported for the time up to `end`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) end: f64,
    pub(crate) span: f64,
    /// The seconds that requests were in flight, summed over the requests.
    pub(crate) busy: f64,
    pub(crate) requests: f64,
}

/// The state of a backend at the time of a decision.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Situation<'a> {
    pub(crate) scaling: &'a Scaling,
    pub(crate) concurrency: Option<u32>,
    pub(crate) desired: u32,
    pub(crate) ready: u32,
    /// The average use of CPU or memory by the ready replicas, in percent of their request.
    pub(crate) usage: Option<f64>,
}

/// A number of replicas, and the load that calls for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Decision {
    pub(crate) replicas: u32,
    pub(crate) reason: String,
}

/// The recent history of one backend.
#[derive(Debug)]
pub(crate) struct Autoscaler {
    /// The start of the history. A new leader knows nothing of the load before.
    since: f64,
    samples: BTreeMap<MemberId, VecDeque<Sample>>,
    last_load: Option<f64>,
    /// The last time at which no replica was ready, or else the start of the history.
    last_unready: f64,
    last_burst: Option<f64>,
    /// The counts within the scale-down delay that no later count has reached, with their times.
    peaks: VecDeque<(f64, u32)>,
}

fn seconds(span: Millis) -> f64 {
    span.0 as f64 / 1000.0
}

fn round_up(count: f64) -> u32 {
    // Rounding errors must not add a replica.
    (count - 1e-6).ceil() as u32
}

impl Autoscaler {
    pub(crate) fn new(now: f64) -> Self {
        Self {
            since: now,
            samples: BTreeMap::new(),
            last_load: None,
            last_unready: now,
            last_burst: None,
            peaks: VecDeque::new(),
        }
    }

    pub(crate) fn record(&mut self, member: MemberId, sample: Sample) {
        self.since = self.since.min(sample.end - sample.span);
        self.last_load = Some(sample.end);
        self.samples.entry(member).or_default().push_back(sample);
    }

    /// Whether the history holds no load, so that it can be dropped at the smallest count.
    pub(crate) fn is_idle(&self) -> bool {
        self.samples.is_empty()
    }

    /// Returns the average of a metric over the last `window` seconds, summed over the members.
    fn average(&self, metric: ScaleMetric, window: f64, now: f64) -> f64 {
        let of_member = |samples: &VecDeque<Sample>| {
            let last = samples.back().map_or(now, |sample| sample.end);
            let end = if now - last < REPORT_DELAY { last } else { now };
            let start = end - window;
            let recent = samples.iter().rev().take_while(|sample| sample.end > start);
            let sum = recent.map(|sample| {
                let value = if metric == ScaleMetric::Rps { sample.requests } else { sample.busy };
                value * ((sample.end - start) / sample.span).min(1.0)
            });
            sum.sum::<f64>() / (end - self.since).min(window).max(MIN_SPAN)
        };
        self.samples.values().map(of_member).sum::<f64>().abs()
    }

    /// Returns a new count, if the backend needs one.
    pub(crate) fn decide(&mut self, situation: Situation<'_>, now: f64) -> Option<Decision> {
        let Situation { scaling, desired, ready, .. } = situation;
        let window = seconds(scaling.window);
        self.samples.retain(|_, samples| {
            let expired = samples.partition_point(|old| old.end < now - window - REPORT_DELAY);
            samples.drain(..expired);
            !samples.is_empty()
        });

        if ready == 0 {
            self.last_unready = now;
        }

        let is_usage = matches!(scaling.metric, ScaleMetric::Cpu | ScaleMetric::Memory);
        let idle = now - self.last_load.unwrap_or(self.since);
        let is_unused = idle >= window.max(2.0 * REPORT_DELAY) + seconds(scaling.retention);
        let mut decision = if desired == 0 {
            let has_recent_load = self.last_load.is_some() && idle < REPORT_DELAY;
            if !has_recent_load {
                return None;
            }
            Decision { replicas: 1, reason: "a request is waiting".into() }
        } else if is_unused && (!is_usage || scaling.min == 0) {
            Decision { replicas: 0, reason: format!("no requests for {idle:.0}s") }
        } else if is_usage {
            by_usage(situation)?
        } else {
            self.by_requests(situation, now)
        };

        let needed = decision.replicas;
        if decision.replicas > 0 {
            let most = desired.max(ready.max(1).saturating_mul(MAX_GROWTH));
            decision.replicas = decision.replicas.min(most).max(scaling.activation);
        }

        let default_delay = if is_usage { USAGE_SCALE_DOWN_DELAY } else { Millis(0) };
        let delay = seconds(scaling.scale_down_delay.unwrap_or(default_delay));
        let peak = self.peak(decision.replicas, delay, now);

        // A slow start, a wait for GPUs and a change of leader must not look like a lack of load.
        let is_settled = now - self.last_unready >= window && now - self.since >= delay;
        if decision.replicas < desired {
            decision.replicas = if is_settled { peak.min(desired) } else { desired };
        }

        let replicas = scaling.replicas(Some(decision.replicas));
        if replicas < needed && scaling.max == Some(replicas) {
            decision.reason +=
                &format!("; {needed} would be needed, but {replicas} is the maximum");
        }

        (replicas != desired).then_some(Decision { replicas, reason: decision.reason })
    }

    /// Returns the largest count of the last `delay` seconds.
    fn peak(&mut self, count: u32, delay: f64, now: f64) -> u32 {
        self.peaks.retain(|(at, earlier)| *earlier > count && now - at < delay);
        self.peaks.push_back((now, count));
        self.peaks[0].1
    }

    fn by_requests(&mut self, situation: Situation<'_>, now: f64) -> Decision {
        let Situation { scaling, concurrency, desired, ready, .. } = situation;
        let configured = scaling.target_millis.map(|millis| millis as f64 / 1000.0);
        let (target, unit) = if scaling.metric == ScaleMetric::Rps {
            (configured.unwrap_or(DEFAULT_RPS_TARGET), "requests per second")
        } else {
            let limit = concurrency.filter(|limit| *limit > 0).map(f64::from);
            let target = configured.or(limit).unwrap_or(DEFAULT_CONCURRENCY_TARGET);
            (target.min(limit.unwrap_or(f64::MAX)), "requests in flight")
        };

        let share = target * f64::from(scaling.utilization) / 100.0;
        let window = seconds(scaling.window);
        let burst_window = (window * f64::from(scaling.panic_window) / 100.0).max(MIN_SPAN);
        let stable = self.average(scaling.metric, window, now);
        let burst = self.average(scaling.metric, burst_window, now);
        let threshold = f64::from(ready.max(1)) * f64::from(scaling.panic_threshold) / 100.0;
        if f64::from(round_up(burst / share)) >= threshold {
            self.last_burst = Some(now);
        }

        let is_panicking = self.last_burst.is_some_and(|at| now - at < window);
        let (load, span) =
            if is_panicking && burst > stable { (burst, burst_window) } else { (stable, window) };
        let least = if is_panicking { desired } else { (ready.min(desired) / 2).max(1) };

        let span = span.min(now - self.since).max(MIN_SPAN);
        Decision {
            replicas: round_up(load / share).max(least),
            reason: format!(
                "{load:.1} {unit} on average over {span:.0}s, and each replica should have {} \
                 ({}% of the target {target})",
                (share * 100.0).round() / 100.0,
                scaling.utilization
            ),
        }
    }
}

/// Applies the rule of Kubernetes' horizontal autoscaler.
fn by_usage(situation: Situation<'_>) -> Option<Decision> {
    let Situation { scaling, desired, ready, usage, .. } = situation;
    let usage = usage?;
    let target =
        scaling.target_millis.map_or(DEFAULT_PERCENT_TARGET, |millis| millis as f64 / 1000.0);
    let ratio = usage / target;
    let needed = round_up(f64::from(ready) * ratio).max(1);
    let replicas = match ratio {
        _ if (ratio - 1.0).abs() <= USAGE_TOLERANCE => desired,
        // Replicas that are still starting will take their share.
        _ if ratio > 1.0 => needed.max(desired),
        _ => needed,
    };
    let resource = if scaling.metric == ScaleMetric::Cpu { "CPU" } else { "memory" };
    let reason = format!(
        "replicas use {usage:.0}% of the {resource} they request, and the target is {target}%"
    );
    Some(Decision { replicas, reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backend whose replicas are ready at once, unless `is_starting` is set.
    struct World {
        autoscaler: Autoscaler,
        scaling: Scaling,
        now: f64,
        desired: u32,
        is_starting: bool,
        usage: Option<f64>,
        reason: String,
    }

    impl World {
        fn new(scaling: Scaling, desired: u32) -> Self {
            let autoscaler = Autoscaler::new(0.0);
            let reason = String::new();
            Self { autoscaler, scaling, now: 0.0, desired, is_starting: false, usage: None, reason }
        }

        /// Spreads a load over two members for some seconds, and returns the count afterwards.
        fn run(&mut self, seconds: u32, load: f64) -> u32 {
            for _ in 0..seconds {
                self.now += 1.0;
                if load > 0.0 {
                    for member in [1, 2] {
                        let busy = load / 2.0;
                        let requests = load * 5.0;
                        let sample = Sample { end: self.now, span: 1.0, busy, requests };
                        self.autoscaler.record(MemberId(member), sample);
                    }
                }
                let situation = Situation {
                    scaling: &self.scaling,
                    concurrency: None,
                    desired: self.desired,
                    ready: if self.is_starting { 0 } else { self.desired },
                    usage: self.usage,
                };
                if let Some(decision) = self.autoscaler.decide(situation, self.now) {
                    (self.desired, self.reason) = (decision.replicas, decision.reason);
                }
            }
            self.desired
        }
    }

    fn target(value: u64) -> Scaling {
        Scaling { min: 0, target_millis: Some(value * 1000), ..Scaling::default() }
    }

    #[test]
    fn the_second_replica_comes_above_seventy_percent_of_the_target() {
        let mut world = World::new(target(80), 1);
        assert_eq!(world.run(120, 56.0), 1);
        assert_eq!(world.run(120, 57.0), 2);
        assert!(world.reason.contains("should have 56 (70% of the target 80)"), "{}", world.reason);
        let rps = Scaling { metric: ScaleMetric::Rps, ..target(100) };
        assert_eq!(World::new(rps, 1).run(120, 20.0), 3);
    }

    #[test]
    fn a_burst_scales_up_in_seconds_and_down_only_after_a_window() {
        let mut world = World::new(Scaling { max: Some(8), ..target(10) }, 1);
        assert_eq!(world.run(120, 1.0), 1);
        assert_eq!(world.run(6, 70.0), 8);
        assert_eq!(world.run(50, 1.0), 8);
        assert_eq!(world.run(30, 1.0), 1);
    }

    #[test]
    fn a_backend_goes_to_zero_after_a_window_and_returns_with_a_request() {
        let mut world = World::new(Scaling { retention: Millis(10_000), ..target(10) }, 1);
        world.run(5, 1.0);
        assert_eq!(world.run(69, 0.0), 1);
        assert_eq!(world.run(1, 0.0), 0);
        assert_eq!(world.run(100, 0.0), 0);
        assert!(world.autoscaler.is_idle());
        assert_eq!(world.run(1, 0.001), 1);
    }

    #[test]
    fn neither_a_slow_start_nor_a_new_leader_scales_down() {
        let mut world = World::new(target(10), 1);
        world.is_starting = true;
        assert_eq!(world.run(1000, 0.0), 1);
        world.is_starting = false;
        assert_eq!((world.run(59, 0.0), world.run(1, 0.0)), (1, 0));
        let mut world = World::new(target(10), 6);
        assert_eq!((world.run(59, 1.0), world.run(5, 1.0)), (6, 1));
    }

    #[test]
    fn usage_scales_up_at_once_and_down_after_its_delay() {
        let mut world = World::new(Scaling { metric: ScaleMetric::Cpu, min: 1, ..target(50) }, 2);
        world.usage = Some(54.0);
        assert_eq!(world.run(10, 0.0), 2);
        world.usage = Some(100.0);
        assert_eq!(world.run(1, 0.0), 4);
        world.usage = Some(10.0);
        assert_eq!((world.run(290, 0.0), world.run(20, 0.0)), (4, 1));
    }
}
