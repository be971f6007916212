//! How the number of a backend's replicas follows its load.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::duration::{BareNumber, parse_duration};
use crate::time::Millis;

const ANNOTATION_PREFIX: &str = "autoscaling.knative.dev/";
/// The autoscaler keeps one sample per second of a window, so windows are limited.
const MAX_WINDOW: Millis = Millis(3_600_000);
const MIN_WINDOW: Millis = Millis(1_000);

/// What the autoscaler measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScaleMetric {
    /// Requests that wait or are being handled.
    Concurrency,
    /// Requests per second.
    Rps,
    /// CPU time, in percent of a replica's request.
    Cpu,
    /// Memory, in percent of a replica's request.
    Memory,
}

impl ScaleMetric {
    /// Returns the metric with this name in a manifest.
    pub fn named(name: &str) -> Option<Self> {
        match name {
            "concurrency" => Some(Self::Concurrency),
            "rps" => Some(Self::Rps),
            "cpu" => Some(Self::Cpu),
            "memory" => Some(Self::Memory),
            _ => None,
        }
    }
}

/// The scaling policy of a backend. The defaults are those of Knative.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scaling {
    pub min: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
    /// The number of replicas of a new backend, within `min` and `max`.
    pub initial: u32,
    /// The smallest number of replicas other than zero.
    pub activation: u32,
    pub metric: ScaleMetric,
    /// The value of the metric for one replica, in thousandths. `None` is the metric's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target_millis: Option<u64>,
    /// The percentage of a target for concurrency or requests at which replicas are kept.
    pub utilization: u32,
    /// The time over which the load is averaged.
    pub window: Millis,
    /// The length of the window that detects bursts, in percent of `window`.
    pub panic_window: u32,
    /// The load that counts as a burst, in percent of what the ready replicas should handle.
    pub panic_threshold: u32,
    /// How long the load must stay low before replicas are stopped. `None` is the metric's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scale_down_delay: Option<Millis>,
    /// How long the last replica stays after a whole window without requests.
    pub retention: Millis,
}

impl Default for Scaling {
    fn default() -> Self {
        Self {
            min: 1,
            max: None,
            initial: 1,
            activation: 1,
            metric: ScaleMetric::Concurrency,
            target_millis: None,
            utilization: 70,
            window: Millis(60_000),
            panic_window: 10,
            panic_threshold: 200,
            scale_down_delay: None,
            retention: Millis(0),
        }
    }
}

/// Why an autoscaling annotation is not applied.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum InvalidAnnotation {
    /// The value is wrong, which should refuse the manifest.
    #[error("must be {0}")]
    Value(&'static str),
    /// The annotation has no effect, which deserves a warning.
    #[error("{0}")]
    Ignored(&'static str),
}

impl Scaling {
    /// Returns the number of replicas to run, given what the autoscaler has decided, if anything.
    pub fn replicas(&self, decided: Option<u32>) -> u32 {
        decided.unwrap_or(self.initial).min(self.max.unwrap_or(u32::MAX)).max(self.min)
    }

    /// Applies an annotation of `autoscaling.knative.dev/`. Any other annotation is skipped.
    ///
    /// # Errors
    /// The value is invalid, or the annotation has no effect.
    pub fn annotate(&mut self, key: &str, value: &str) -> Result<(), InvalidAnnotation> {
        use InvalidAnnotation::{Ignored, Value};
        let Some(name) = key.strip_prefix(ANNOTATION_PREFIX) else { return Ok(()) };
        let number = |min: f64, max: f64, expected| {
            let number = value.parse::<f64>().ok().filter(|number| (min..=max).contains(number));
            number.ok_or(Value(expected))
        };
        let duration = |min, expected| {
            let span = parse_duration(value, BareNumber::Refused).ok().map(Millis::from);
            span.filter(|span| (min..=MAX_WINDOW).contains(span)).ok_or(Value(expected))
        };

        let percentage = || number(1.0, 100.0, "a number from 1 to 100").map(|share| share as u32);
        let delay = || duration(Millis(0), "a duration of at most 1h, such as 90s or 15m");
        let count =
            || value.parse::<u32>().map_err(|_| Value("a whole number that is not negative"));
        match name {
            "metric" => {
                let metric = ScaleMetric::named(value);
                self.metric = metric.ok_or(Value("concurrency, rps, cpu or memory"))?;
            }
            "target" => {
                let target = number(0.01, 1e9, "a number of at least 0.01")?;
                self.target_millis = Some((target * 1000.0 + 0.5) as u64);
            }
            "target-utilization-percentage" | "targetUtilizationPercentage" => {
                self.utilization = percentage()?;
            }
            "window" => {
                self.window = duration(MIN_WINDOW, "a duration from 1s to 1h, such as 60s")?
            }
            "panic-window-percentage" | "panicWindowPercentage" => {
                self.panic_window = percentage()?
            }
            "panic-threshold-percentage" | "panicThresholdPercentage" => {
                self.panic_threshold = number(110.0, 1000.0, "a number from 110 to 1000")? as u32;
            }
            "scale-down-delay" | "scaleDownDelay" => self.scale_down_delay = Some(delay()?),
            "scale-to-zero-pod-retention-period" | "scaleToZeroPodRetentionPeriod" => {
                self.retention = delay()?;
            }
            "initial-scale" | "initialScale" => self.initial = count()?,
            "activation-scale" => self.activation = count()?.max(1),
            // One autoscaler does the work of both of Knative's classes.
            "class" => {}
            "min-scale" | "minScale" => return Err(Ignored("set minReplicas instead")),
            "max-scale" | "maxScale" => return Err(Ignored("set maxReplicas instead")),
            "target-burst-capacity" | "targetBurstCapacity" => {
                return Err(Ignored("every request passes through the gateway's queue"));
            }
            _ => return Err(Ignored("the autoscaler has no such setting")),
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn annotated(name: &str, value: &str) -> Result<Scaling, InvalidAnnotation> {
        let mut scaling = Scaling::default();
        scaling.annotate(&format!("{ANNOTATION_PREFIX}{name}"), value).map(|()| scaling)
    }

    #[test]
    fn annotations_are_applied_refused_or_reported_as_ignored() {
        assert_eq!(annotated("target", "0.7").unwrap().target_millis, Some(700));
        assert_eq!(annotated("window", "1m30s").unwrap().window, Millis(90_000));
        assert_eq!(annotated("scale-down-delay", "0").unwrap().scale_down_delay, Some(Millis(0)));
        for (name, value) in [("target", "NaN"), ("window", "60"), ("window", "2h"), ("metric", "")]
        {
            assert!(matches!(annotated(name, value), Err(InvalidAnnotation::Value(_))), "{name}");
        }
        assert!(matches!(annotated("min-scale", "1"), Err(InvalidAnnotation::Ignored(_))));
    }

    #[test]
    fn the_count_stays_within_its_limits() {
        let scaling = Scaling { min: 0, max: Some(3), ..Scaling::default() };
        assert_eq!([None, Some(0), Some(9)].map(|count| scaling.replicas(count)), [1, 0, 3]);
        assert_eq!(Scaling { min: 2, ..scaling }.replicas(Some(0)), 2);
    }
}
