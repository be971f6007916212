//! The summary of one curve, and the steps that the program has repeated.

use muster_model::curves::{Axis, MAX_SUMMARY_POINTS, Point, ReportedCurve, Series};
use muster_model::{Metric, MetricSteps, Sample, Timestamp};

use super::points::{CurveLayout, Rewind};
use super::printed::Notation;
use super::{Measurement, Source};

/// A curve that goes back more often than this has no meaningful steps.
const MAX_REWINDS: usize = 256;
/// Limit for the points of a trial's metric, which is committed every second.
const MAX_METRIC_POINTS: usize = 64;

#[derive(Debug)]
pub(super) struct Track {
    pub(super) id: u16,
    pub(super) source: Source,
    pub(super) notation: Notation,
    /// The word such as `val` that its values were printed with, unless that is in its name.
    pub(super) evaluation: Option<&'static str>,
    /// Whether a later training has taken over its name.
    pub(super) is_set_aside: bool,
    /// Whether the program has printed a value with `=` outside a progress bar.
    pub(super) is_assigned: bool,
    /// When the latest value was measured.
    last_at: Timestamp,
    count: u64,
    /// How many of the latest values in a row were NaN or infinite.
    pub(super) not_finite_count: u64,
    /// The latest finite value, at its number.
    last_finite: Option<Point>,
    numbered: Series,
    /// `None` once the program's steps have proved unusable.
    stepped: Option<(Axis, Series)>,
    rewinds: Vec<Rewind>,
}

impl Track {
    pub(super) fn new(id: u16, source: Source, axis: Option<Axis>) -> Self {
        Self {
            id,
            source,
            notation: Notation::Explicit,
            evaluation: None,
            is_set_aside: false,
            is_assigned: false,
            last_at: Timestamp(0),
            count: 0,
            not_finite_count: 0,
            last_finite: None,
            numbered: Series::default(),
            stepped: axis.map(|axis| (axis, Series::default())),
            rewinds: Vec::new(),
        }
    }

    /// Whether the program gives its values with their steps.
    pub(super) fn has_steps(&self) -> bool {
        self.stepped.is_some()
    }

    pub(super) fn is_line(&self) -> bool {
        self.count > 1
    }

    /// Whether it has only one value, which may be part of a message.
    pub(super) fn is_mention(&self) -> bool {
        self.notation == Notation::Informal && !self.is_line()
    }

    /// Whether `printed` is the latest value, perhaps rounded to four digits or decimals.
    pub(super) fn ends_with(&self, printed: f64) -> bool {
        let last = self.numbered.points.last().map(|point| point.value());
        last.is_some_and(|last| (last - printed).abs() <= (5e-4 * last.abs()).max(5e-5))
    }

    /// Whether a value of the same source is the first since `time`, and repeats a step.
    pub(super) fn starts_again(&self, measurement: Measurement, time: Timestamp) -> bool {
        let last = self.stepped.as_ref().and_then(|(_, series)| series.points.last());
        measurement.source == self.source
            && self.is_first_since(time, measurement.at)
            && last.zip(measurement.position).is_some_and(|(last, (_, step))| step <= last.step)
    }

    /// Event files are read late, so the order of arrival does not tell this.
    fn is_first_since(&self, time: Timestamp, measured_at: Timestamp) -> bool {
        self.last_at < time && time <= measured_at
    }

    /// Adds a value. Returns whether the [`Self::layout`] has changed.
    pub(super) fn push(
        &mut self,
        measurement: Measurement,
        restarted_at: Option<Timestamp>,
    ) -> bool {
        let Measurement { position, at, value, .. } = measurement;
        self.count += 1;
        self.not_finite_count = if value.is_finite() { 0 } else { self.not_finite_count + 1 };
        let point = Point::new(self.count, value);
        self.last_finite = value.is_finite().then_some(point).or(self.last_finite);
        self.numbered.push(point, MAX_SUMMARY_POINTS);

        let is_resuming = restarted_at.is_some_and(|time| self.is_first_since(time, at));
        self.last_at = at;

        let Some((axis, series)) = &mut self.stepped else { return false };
        let Some((_, step)) = position.filter(|(given, _)| given == axis) else {
            self.stepped = None;
            return true;
        };
        let may_repeat = *axis == Axis::Step && !is_resuming;
        let last = series.points.last();
        if last.is_none_or(|last| last.step < step || (last.step == step && may_repeat)) {
            series.push(Point::new(step, value), MAX_SUMMARY_POINTS);
            return false;
        }

        // Steps often start again in each epoch, which repeats nothing.
        self.rewinds.retain(|rewind| rewind.step < step);
        if !is_resuming || self.rewinds.len() == MAX_REWINDS {
            self.stepped = None;
            return true;
        }
        self.rewinds.push(Rewind { number: self.count, step });
        series.points.retain(|point| point.step < step);
        series.push(Point::new(step, value), MAX_SUMMARY_POINTS);
        true
    }

    /// Returns the source as the coordinator knows it. After a restart, printed values must not
    /// replace those that a framework has logged.
    fn reported_source(&self) -> Source {
        if self.notation == Notation::Logged { Source::EventFile } else { self.source }
    }

    pub(super) fn layout(&self) -> CurveLayout {
        let axis = self.stepped.as_ref().map(|(axis, _)| *axis);
        CurveLayout {
            id: self.id,
            source: self.reported_source(),
            axis,
            rewinds: self.rewinds.clone(),
        }
    }

    pub(super) fn summary(&self, limit: usize) -> ReportedCurve {
        summarize(self.reported_source(), self.numbered.clone(), self.stepped.clone(), limit)
    }

    /// Changes with every value.
    pub(super) fn version(&self) -> (u16, u64) {
        (self.id, self.count)
    }

    /// Returns the curve as a metric of a trial.
    pub(super) fn metric(&self, name: &str) -> Option<Metric> {
        let ReportedCurve { source, mut numbered, stepped } = self.summary(MAX_METRIC_POINTS);
        // Without this point, early stopping would take a single overflow for a divergence.
        if let Some(point) = self.last_finite
            && let Err(index) = numbered.points.binary_search_by_key(&point.step, |it| it.step)
        {
            numbered.points.insert(index, point);
        }
        let sample = |point: &Point| Sample {
            number: point.step,
            at: self.last_at,
            value: point.value().to_string(),
        };
        let finite = || numbered.points.iter().filter(|point| point.value().is_finite());
        let by_value = |a: &&Point, b: &&Point| a.value().total_cmp(&b.value());
        let (axis, series) = match &stepped {
            Some((axis, series)) if source != Source::EventFile => (*axis, series),
            // Frameworks log at regular intervals. If trials differ in their batch size, the same
            // count is the same epoch, and the same step is not.
            _ => (Axis::Report, &numbered),
        };
        Some(Metric {
            name: name.to_owned(),
            latest: sample(numbered.points.last()?),
            min: finite().min_by(by_value).map(sample),
            max: finite().max_by(by_value).map(sample),
            curve: numbered.points.iter().map(sample).collect(),
            stride: 1,
            steps: Some(MetricSteps { axis, points: series.points.clone() }),
        })
    }
}

pub(super) fn summarize(
    source: Source,
    mut numbered: Series,
    mut stepped: Option<(Axis, Series)>,
    limit: usize,
) -> ReportedCurve {
    // `add_scalar` without a step writes every value at step 0.
    stepped.take_if(|(_, series)| matches!(series.points[..], [_, .., Point { step: 0, .. }]));
    numbered.thin(limit);
    if let Some((_, series)) = &mut stepped {
        series.thin(limit);
    }
    ReportedCurve { source, numbered, stepped }
}
