//! Metrics of a running program: which are collected, from where, and how they are stored.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::container::{PodSpec, Volume, VolumeMount, VolumeSource};
use crate::curves::{Axis, Point, Series};
use crate::gang::GangSpec;
use crate::ids::Rank;
use crate::names::Namespace;
use crate::template::{FileTemplate, Part, Template};
use crate::time::{Millis, Timestamp};

/// Limit for the evenly spaced points of a curve. When it is exceeded, every second one is dropped.
const MAX_CURVE_POINTS: usize = 64;
/// How many further samples thinning keeps, so that a spike or a `nan` stays visible.
const MAX_NOTABLE_SAMPLES: usize = 48;
/// A curve with more samples is thinned.
const MAX_SAMPLES: usize = 128;

/// Specifies the metrics to collect from a gang.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetricsSpec {
    /// The rank whose metrics are collected.
    pub rank: Rank,
    /// The names of the metrics. Others are ignored.
    pub names: Vec<String>,
    pub source: MetricsSource,
    /// The interval for reporting changed metrics. The final values are reported immediately.
    #[serde(rename = "every")]
    pub interval: Millis,
}

/// Where metrics are read from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetricsSource {
    /// The output of the main container.
    Output {
        /// Regular expressions with a group for the name and one for the value. If empty,
        /// `name=value` is matched.
        filters: Vec<String>,
    },
    /// Lines of a file.
    File {
        /// Its absolute path in the main container.
        path: String,
        format: MetricsFormat,
    },
    /// Scalars in the event files of TensorFlow below a folder.
    TensorFlowEvents {
        /// Its absolute path in the main container.
        folder: String,
    },
    /// An endpoint of the program that serves the Prometheus text format.
    Prometheus { port: u16, path: String },
    /// The program sends them to Katib's `DBManager`.
    Pushed,
    /// Files that are read whole when the main container has ended, and reported as
    /// [`crate::StepOutputs`].
    Files {
        /// Their paths, by the names under which they are reported.
        paths: BTreeMap<String, String>,
        /// The name of the error in outputs that are stored as metrics. Only the migration reads
        /// it.
        #[serde(rename = "trouble")]
        error_metric: String,
    },
}

/// The format of a metrics file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetricsFormat {
    /// Text; `filters` as in [`MetricsSource::Output`].
    Text {
        /// Regular expressions.
        filters: Vec<String>,
    },
    /// One JSON object per line.
    Json,
}

/// The volume in which a program writes its metrics.
const METRICS_VOLUME: &str = "muster-metrics";
/// Where Katib's Python package looks for the namespace.
const NAMESPACE_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";

impl PodSpec {
    /// Returns the mount of the main container that holds a folder, and adds an empty volume if
    /// there is none.
    pub fn mount_metrics_folder(&mut self, folder: &str) -> Option<VolumeMount> {
        let folder = Some(folder.trim_end_matches('/')).filter(|folder| !folder.is_empty())?;
        let mounts = &mut self.containers[self.main].mounts;
        let holders = mounts.iter().filter(|mount| {
            let rest = folder.strip_prefix(mount.path.trim_end_matches('/'));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        });
        if let Some(innermost) = holders.max_by_key(|mount| mount.path.len()) {
            return Some(innermost.clone());
        }
        let mount = VolumeMount {
            volume: METRICS_VOLUME.into(),
            path: folder.into(),
            ..VolumeMount::default()
        };
        mounts.push(mount.clone());
        let source = VolumeSource::EmptyDir { memory: false, size_limit: None };
        self.volumes.push(Volume { name: METRICS_VOLUME.into(), source });
        Some(mount)
    }
}

impl GangSpec {
    /// The rank whose values stand for the job.
    pub fn measured_rank(&self) -> Rank {
        self.metrics.as_ref().map_or(Rank(0), |metrics| metrics.rank)
    }

    /// Enables metrics collection and provides what the program expects on Kubernetes: a private
    /// folder for its metrics files, or the namespace file if it pushes metrics.
    pub fn measure(&mut self, metrics: MetricsSpec, namespace: &Namespace) {
        let role = self.place(metrics.rank).map_or(0, |(role, _)| role.0);
        let role = &mut self.roles[role];
        let folder = match &metrics.source {
            MetricsSource::File { path, .. } => path.rsplit_once('/').map(|(folder, _)| folder),
            MetricsSource::TensorFlowEvents { folder } => Some(folder.as_str()),
            _ => None,
        };
        if let Some(folder) = folder {
            role.pod.mount_metrics_folder(folder);
        }
        if metrics.source == MetricsSource::Pushed {
            let content = Template(vec![Part::Text(namespace.to_string())]);
            role.files.push(FileTemplate { path: NAMESPACE_FILE.into(), mode: 0o444, content });
        }
        self.metrics = Some(metrics);
    }
}

/// One value of a metric.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// The position among the values of the current attempt, starting at 1. An extreme from an
    /// earlier attempt has 0.
    pub number: u64,
    /// When it was measured.
    pub at: Timestamp,
    /// The value as the program wrote it.
    pub value: String,
}

impl Sample {
    /// Parses the value. Returns `None` unless it is a finite number.
    pub fn as_number(&self) -> Option<f64> {
        self.value.trim().parse().ok().filter(|number: &f64| number.is_finite())
    }

    /// Returns the value, finite or not, at the sample's position.
    pub fn as_point(&self) -> Option<Point> {
        Some(Point::new(self.number, self.value.trim().parse().ok()?))
    }

    fn is_at_stride(&self, stride: u64) -> bool {
        self.number.saturating_sub(1).is_multiple_of(stride) && self.as_number().is_some()
    }
}

/// The stored summary of a metric: the latest, minimum and maximum values, and a downsampled curve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metric {
    pub name: String,
    /// The latest value.
    pub latest: Sample,
    /// The first sample with the minimum value.
    #[serde(rename = "least", default, skip_serializing_if = "Option::is_none")]
    pub min: Option<Sample>,
    /// The first sample with the maximum value.
    #[serde(rename = "greatest", default, skip_serializing_if = "Option::is_none")]
    pub max: Option<Sample>,
    /// Every `stride`-th sample that is a number, starting with the first, and some in between: of
    /// each interval, the minimum, the maximum and the first value that is not finite.
    pub curve: Vec<Sample>,
    /// The distance between the evenly spaced samples in `curve`.
    pub stride: u64,
    /// The points of the job's curve of this name, if the metric is the objective of a search from
    /// the command line. Unlike samples, they have the program's own steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub steps: Option<MetricSteps>,
}

/// Values at a program's own steps, in the order of these.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetricSteps {
    pub axis: Axis,
    pub points: Vec<Point>,
}

impl Metric {
    /// Creates a metric from its first value.
    pub fn new(name: String, at: Timestamp, value: String) -> Self {
        let latest = Sample { number: 0, at, value: String::new() };
        let mut metric =
            Self { name, latest, min: None, max: None, curve: Vec::new(), stride: 1, steps: None };
        metric.push(at, value);
        metric
    }

    /// Adds the next value.
    pub fn push(&mut self, at: Timestamp, value: String) {
        let sample = Sample { number: self.latest.number + 1, at, value };
        self.latest = sample.clone();
        self.extend_curve(&sample);
        let Some(number) = sample.as_number() else { return };
        let is_beyond = |known: &Option<Sample>, beyond: fn(f64, f64) -> bool| {
            let known = known.as_ref().and_then(Sample::as_number);
            known.is_none_or(|known| beyond(number, known))
        };
        if is_beyond(&self.min, |new, old| new < old) {
            self.min = Some(sample.clone());
        }
        if is_beyond(&self.max, |new, old| new > old) {
            self.max = Some(sample);
        }
    }

    fn extend_curve(&mut self, sample: &Sample) {
        if sample.as_point().is_none() {
            return;
        }
        self.curve.push(sample.clone());
        if sample.is_at_stride(self.stride) && self.spaced_samples().count() > MAX_CURVE_POINTS {
            self.stride *= 2;
        }
        if self.curve.len() <= MAX_SAMPLES {
            return;
        }

        let points = self.curve.iter().filter_map(Sample::as_point).collect();
        let mut notable = Series { points, is_thinned: false };
        notable.thin(MAX_NOTABLE_SAMPLES);
        let stride = self.stride;
        self.curve.retain(|sample| {
            sample.is_at_stride(stride)
                || notable.points.binary_search_by_key(&sample.number, |point| point.step).is_ok()
        });
    }

    fn spaced_samples(&self) -> impl DoubleEndedIterator<Item = &Sample> {
        self.curve.iter().filter(|sample| sample.is_at_stride(self.stride))
    }

    /// Returns the evenly spaced numbers followed by the latest one, in order. Unlike the whole
    /// curve, they are a fair sample for comparing trials.
    pub fn points(&self) -> impl Iterator<Item = &Sample> {
        let last = self.spaced_samples().next_back().map_or(0, |last| last.number);
        let end = Some(&self.latest).filter(|end| end.number > last && end.as_number().is_some());
        self.spaced_samples().chain(end)
    }
}

/// The number of an extreme that is from an earlier attempt. Reports are numbered from 1.
pub const EARLIER_ATTEMPT: u64 = 0;

/// Whether the sample with this number is from the last attempt. The others are extremes of earlier
/// attempts, which have no position among its reports.
pub fn is_of_last_attempt(sample_number: u64) -> bool {
    sample_number != EARLIER_ATTEMPT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn curves_stay_short_and_keep_their_ends_and_extremes() {
        let at = Timestamp(0);
        let mut metric = Metric::new("loss".into(), at, "7".into());
        for step in 1..=10_000_i32 {
            let value = if step == 4_321 { -1 } else { 20_000 - step };
            metric.push(at, value.to_string());
        }
        assert!(metric.curve.len() <= MAX_SAMPLES);
        assert!((MAX_CURVE_POINTS / 3..=MAX_CURVE_POINTS + 1).contains(&metric.points().count()));
        let numbers: Vec<u64> = metric.points().map(|point| point.number).collect();
        assert_eq!((numbers.first(), numbers.last()), (Some(&1), Some(&10_001)));
        assert!(numbers.is_sorted());
        assert_eq!(metric.min.as_ref().map(|min| min.number), Some(4_322));
        assert_eq!(metric.max.as_ref().map(|max| &*max.value), Some("19999"));
    }

    #[test]
    fn a_spike_below_the_maximum_and_a_nan_are_kept_but_not_compared() {
        let mut metric = Metric::new("loss".into(), Timestamp(0), "100".into());
        for number in 2..=20_000 {
            let value = match number {
                7002 => "50",
                12_002 => "nan",
                _ => "1",
            };
            metric.push(Timestamp(0), value.into());
        }
        for number in [7002, 12_002] {
            assert!(metric.curve.iter().any(|sample| sample.number == number));
            assert!(metric.points().all(|sample| sample.number != number));
        }
    }

    #[test]
    fn what_is_no_number_is_the_latest_value_and_nothing_else() {
        let mut metric = Metric::new("loss".into(), Timestamp(0), "nan".into());
        assert_eq!((&metric.min, metric.points().count()), (&None, 0));
        metric.push(Timestamp(1), "0.5".into());
        metric.push(Timestamp(2), "inf".into());
        assert_eq!(metric.latest.value, "inf");
        assert_eq!(metric.max.as_ref().map(|max| &*max.value), Some("0.5"));
        assert_eq!(metric.points().count(), 1);
    }
}
