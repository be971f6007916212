//! What a program measures while it runs: which metrics are read, from where, and what is kept of them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::container::{Volume, VolumeMount, VolumeSource};
use crate::gang::GangSpec;
use crate::ids::Rank;
use crate::names::Namespace;
use crate::template::{FileTemplate, Part, Template};
use crate::time::{Millis, Timestamp};

/// The most points of a curve. When there are more, every second one goes.
const MOST_POINTS: usize = 64;

/// What is read of a gang's metrics.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetricsSpec {
    /// Whose.
    pub rank: Rank,
    /// Their names; others are passed over.
    pub names: Vec<String>,
    /// From where.
    pub source: MetricsSource,
    /// How often they are reported, if they have changed. The last values never wait.
    pub every: Millis,
}

/// Where metrics are read from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetricsSource {
    /// The output of the main container.
    Output {
        /// Regular expressions with a group for the name and one for the value. None: `name=value`.
        filters: Vec<String>,
    },
    /// Lines of a file.
    File {
        /// Its absolute path in the main container.
        path: String,
        /// What its lines are.
        format: MetricsFormat,
    },
    /// Scalars in the event files of TensorFlow below a folder.
    TensorFlowEvents {
        /// Its absolute path in the main container.
        folder: String,
    },
    /// An endpoint of the program that speaks Prometheus' text format.
    Prometheus {
        /// Its port.
        port: u16,
        /// Its path.
        path: String,
    },
    /// The program sends them to Katib's `DBManager`.
    Pushed,
    /// Files that are read whole when the main container has ended, and reported as [`crate::StepOutputs`].
    Files {
        /// Their paths, by the names under which they are reported.
        paths: BTreeMap<String, String>,
        /// The metric under which a shim of 0.2 reports an error.
        #[serde(rename = "trouble")]
        error_metric: String,
    },
}

/// What the lines of a file with metrics are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetricsFormat {
    /// Text; `filters` as in [`MetricsSource::Output`].
    Text {
        /// Regular expressions.
        filters: Vec<String>,
    },
    /// An object on each line.
    Json,
}

/// The volume in which a program writes its metrics.
const VOLUME: &str = "muster-metrics";
/// Where Katib's Python package looks for the namespace.
const NAMESPACE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";

impl GangSpec {
    /// Has metrics read, and gives the program what it expects on Kubernetes: a folder of its own for its files, and a file with
    /// the namespace if it sends metrics itself.
    pub fn measure(&mut self, metrics: MetricsSpec, namespace: &Namespace) {
        let role = self.place(metrics.rank).map_or(0, |(role, _)| role.0);
        let role = &mut self.roles[role];
        let folder = match &metrics.source {
            MetricsSource::File { path, .. } => path.rsplit_once('/').map(|(folder, _)| folder),
            MetricsSource::TensorFlowEvents { folder } => Some(folder.trim_end_matches('/')),
            _ => None,
        };
        let main = &mut role.pod.containers[role.pod.main];
        let is_mounted = |folder: &str| {
            main.mounts.iter().any(|mount| {
                let rest = folder.strip_prefix(mount.path.trim_end_matches('/'));
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            })
        };
        if let Some(folder) = folder.filter(|folder| !folder.is_empty() && !is_mounted(folder)) {
            main.mounts.push(VolumeMount {
                volume: VOLUME.into(),
                path: folder.into(),
                sub_path: String::new(),
                expands: false,
                read_only: false,
            });
            let source = VolumeSource::EmptyDir { memory: false, size_limit: None };
            role.pod.volumes.push(Volume { name: VOLUME.into(), source });
        }
        if metrics.source == MetricsSource::Pushed {
            let content = Template(vec![Part::Text(namespace.to_string())]);
            role.files.push(FileTemplate { path: NAMESPACE.into(), mode: 0o444, content });
        }
        self.metrics = Some(metrics);
    }
}

/// One value of a metric.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// The how many-th value it is, from 1.
    pub number: u64,
    /// When it was measured.
    pub at: Timestamp,
    /// As the program wrote it.
    pub value: String,
}

impl Sample {
    /// The value as a number. What is none, or not finite, is no result.
    #[must_use]
    pub fn as_number(&self) -> Option<f64> {
        self.value.trim().parse().ok().filter(|number: &f64| number.is_finite())
    }
}

/// What is kept of a metric: the latest, the least and the greatest value, and a thinned curve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metric {
    /// Its name.
    pub name: String,
    /// The latest value.
    pub latest: Sample,
    /// The first of the least numbers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub least: Option<Sample>,
    /// The first of the greatest numbers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub greatest: Option<Sample>,
    /// Numbers at equal distances, from the first value on.
    pub curve: Vec<Sample>,
    /// The distance.
    pub stride: u64,
}

impl Metric {
    /// From its first value.
    #[must_use]
    pub fn new(name: String, at: Timestamp, value: String) -> Self {
        let latest = Sample { number: 0, at, value: String::new() };
        let mut metric =
            Self { name, latest, least: None, greatest: None, curve: Vec::new(), stride: 1 };
        metric.push(at, value);
        metric
    }

    /// Takes the next value.
    pub fn push(&mut self, at: Timestamp, value: String) {
        let sample = Sample { number: self.latest.number + 1, at, value };
        self.latest = sample.clone();
        let Some(number) = sample.as_number() else { return };
        let is_beyond = |known: &Option<Sample>, beyond: fn(f64, f64) -> bool| {
            let known = known.as_ref().and_then(Sample::as_number);
            known.is_none_or(|known| beyond(number, known))
        };
        if is_beyond(&self.least, |new, old| new < old) {
            self.least = Some(sample.clone());
        }
        if is_beyond(&self.greatest, |new, old| new > old) {
            self.greatest = Some(sample.clone());
        }
        if (sample.number - 1).is_multiple_of(self.stride) {
            self.curve.push(sample);
        }
        if self.curve.len() > MOST_POINTS {
            self.stride *= 2;
            let stride = self.stride;
            self.curve.retain(|sample| (sample.number - 1).is_multiple_of(stride));
        }
    }

    /// The curve with its end, by number.
    pub fn points(&self) -> impl Iterator<Item = &Sample> {
        let last = self.curve.last().map_or(0, |last| last.number);
        let end = Some(&self.latest).filter(|end| end.number > last && end.as_number().is_some());
        self.curve.iter().chain(end)
    }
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
        assert!(metric.curve.len() <= MOST_POINTS && metric.curve.len() > MOST_POINTS / 3);
        let numbers: Vec<u64> = metric.points().map(|point| point.number).collect();
        assert_eq!((numbers.first(), numbers.last()), (Some(&1), Some(&10_001)));
        assert!(numbers.is_sorted());
        assert_eq!(metric.least.as_ref().map(|least| least.number), Some(4_322));
        assert_eq!(metric.greatest.as_ref().map(|greatest| &*greatest.value), Some("19999"));
    }

    #[test]
    fn what_is_no_number_is_the_latest_value_and_nothing_else() {
        let mut metric = Metric::new("loss".into(), Timestamp(0), "nan".into());
        assert_eq!((&metric.least, metric.points().count()), (&None, 0));
        metric.push(Timestamp(1), "0.5".into());
        metric.push(Timestamp(2), "inf".into());
        assert_eq!(metric.latest.value, "inf");
        assert_eq!(metric.greatest.as_ref().map(|greatest| &*greatest.value), Some("0.5"));
        assert_eq!(metric.points().count(), 1);
    }
}
