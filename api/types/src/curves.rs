//! The curves of a job: the summaries that a replica reports and the coordinator stores.
//!
//! All points stay on the node that recorded them. A stored curve says which generation recorded
//! which of its steps, so that they can be read from there.

mod series;
#[cfg(test)]
mod tests;
pub mod vocabulary;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::series::{Point, Series};
use crate::ids::{Generation, NodeId};

/// Limit for the curves in a job's summary.
pub const MAX_SUMMARIZED_CURVES: usize = 32;
/// Limit for the points of one curve in a summary.
pub const MAX_SUMMARY_POINTS: usize = 128;
/// Limit for the points of all curves in a summary, which is committed with each report.
const MAX_POINTS_PER_JOB: usize = 1024;
/// Limit for the generations whose nodes are remembered. Earlier steps have only their summary.
const MAX_RECORDINGS: usize = 32;

/// Whether a name looks like that of a loss. This only decides what is shown first.
pub fn is_named_loss(name: &str) -> bool {
    name.to_ascii_lowercase().contains("loss")
}

/// What the horizontal position of a point counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Axis {
    Step,
    Epoch,
    /// The values themselves, from 1, because the program gave no usable step.
    Report,
}

impl Axis {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Step => "step",
            Self::Epoch => "epoch",
            Self::Report => "report",
        }
    }
}

/// Where a value comes from. A curve has the values of the best source that uses its name, and the
/// best one is the last here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum Source {
    #[default]
    Output,
    /// An event file, or the logging of a framework, which a node ranks just below it.
    EventFile,
    /// A call of `muster.step`, whose steps are also those of checkpoints.
    Step,
}

/// The summary of everything that a replica has recorded. Each report replaces the previous one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CurveReport {
    pub curves: BTreeMap<String, ReportedCurve>,
    /// How many further curves are only on the node.
    pub omitted: u32,
    /// Whether the node has stopped keeping points.
    pub is_truncated: bool,
}

/// One curve of a [`CurveReport`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReportedCurve {
    pub source: Source,
    /// The points on [`Axis::Report`].
    pub numbered: Series,
    /// The points at the program's own steps or epochs, if these count up.
    pub stepped: Option<(Axis, Series)>,
}

/// The summary of a job's curves over all its generations.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct JobCurves {
    curves: BTreeMap<String, Curve>,
    /// How many further curves are only on the nodes.
    pub omitted: u32,
    /// Where the points are, the oldest generation first.
    pub recordings: Vec<Recording>,
}

/// The points that one generation has recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recording {
    pub generation: Generation,
    pub node: NodeId,
    /// Whether the node has stopped keeping points.
    pub is_truncated: bool,
}

/// The summary of one curve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Curve {
    pub source: Source,
    pub axis: Axis,
    /// In the order of their steps.
    pub points: Vec<Point>,
    /// Whether points were left out.
    pub is_thinned: bool,
    /// In the order of their steps. Each part ends where the next one begins.
    pub parts: Vec<Part>,
}

/// The steps of a curve that one generation has recorded and no later one has repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub generation: Generation,
    pub first_step: u64,
}

/// Returns the limit for the points of each curve in a summary with this many curves.
pub fn points_per_curve(curves: usize) -> usize {
    (MAX_POINTS_PER_JOB / curves.max(1)).min(MAX_SUMMARY_POINTS)
}

impl JobCurves {
    /// Returns each name with its curve.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Curve)> {
        self.curves.iter().map(|(name, curve)| (name.as_str(), curve))
    }

    pub fn get(&self, name: &str) -> Option<&Curve> {
        self.curves.get(name)
    }

    /// Continues the curves with the report of a generation, and keeps the summary within its
    /// limits. Applying a report twice changes nothing.
    pub fn record(&mut self, generation: Generation, node: NodeId, report: &CurveReport) {
        self.merge(generation, report);

        // Curves that the program no longer reports make room first.
        let mut names: Vec<String> = self.curves.keys().cloned().collect();
        names.sort_by_key(|name| !report.curves.contains_key(name));
        let surplus = names.split_off(names.len().min(MAX_SUMMARIZED_CURVES));
        for name in &surplus {
            self.curves.remove(name);
        }
        self.omitted = self.omitted.max(report.omitted).max(surplus.len() as u32);

        self.recordings.retain(|recording| recording.generation < generation);
        self.recordings.push(Recording { generation, node, is_truncated: report.is_truncated });
        if self.recordings.len() > MAX_RECORDINGS {
            self.recordings.remove(0);
        }

        let oldest = self.recordings[0].generation;
        let lines = self.curves.values().filter(|curve| curve.points.len() > 1).count();
        for curve in self.curves.values_mut() {
            curve.parts.retain(|part| part.generation >= oldest);
        }
        self.thin(points_per_curve(lines));
    }

    /// Reduces each curve to at most `limit` points. Its ends and its extremes stay.
    pub fn thin(&mut self, limit: usize) {
        for curve in self.curves.values_mut() {
            curve.is_thinned |= series::thin(&mut curve.points, limit);
            curve.points.shrink_to_fit();
        }
    }

    /// Continues the curves with the report of a generation, without any limit.
    pub fn merge(&mut self, generation: Generation, report: &CurveReport) {
        self.curves.retain(|name, curve| {
            report.curves.contains_key(name) || !curve.is_only_from(generation)
        });
        for (name, reported) in &report.curves {
            let earlier = self.curves.remove(name).filter(|curve| !curve.is_only_from(generation));
            if let Some(curve) = Curve::continued(earlier, generation, reported) {
                self.curves.insert(name.clone(), curve);
            }
        }
    }
}

/// The summary of a job without curves.
impl Default for &JobCurves {
    fn default() -> Self {
        static EMPTY: JobCurves =
            JobCurves { curves: BTreeMap::new(), omitted: 0, recordings: Vec::new() };
        &EMPTY
    }
}

impl FromIterator<(String, Curve)> for JobCurves {
    fn from_iter<I: IntoIterator<Item = (String, Curve)>>(curves: I) -> Self {
        Self { curves: curves.into_iter().collect(), ..Self::default() }
    }
}

/// Converts to `f64` by decimal representation, so that 0.1 stays 0.1.
pub fn widen(number: f32) -> f64 {
    number.to_string().parse().unwrap_or_else(|_| f64::from(number))
}

impl Curve {
    pub fn empty(source: Source, axis: Axis) -> Self {
        Self { source, axis, points: Vec::new(), is_thinned: false, parts: Vec::new() }
    }

    /// The latest point, whose value may not be finite.
    pub fn last(&self) -> Option<Point> {
        self.points.last().copied()
    }

    /// Whether the program has only printed one value for it, as it would print a setting. Each of
    /// its ranks may have done so.
    pub fn is_printed_constant(&self) -> bool {
        let is_first = |point: &Point| point.value().total_cmp(&self.points[0].value()).is_eq();
        self.source == Source::Output && self.points.iter().all(is_first)
    }

    /// A point with the lowest finite value.
    pub fn min(&self) -> Option<Point> {
        self.finite_points().min_by(|a, b| a.value().total_cmp(&b.value()))
    }

    /// A point with the highest finite value.
    pub fn max(&self) -> Option<Point> {
        self.finite_points().max_by(|a, b| a.value().total_cmp(&b.value()))
    }

    fn finite_points(&self) -> impl Iterator<Item = Point> {
        self.points.iter().copied().filter(|point| point.value().is_finite())
    }

    fn is_only_from(&self, generation: Generation) -> bool {
        let first_step = self.points.first().map(|point| point.step);
        matches!(self.parts[..], [part]
            if part.generation == generation && Some(part.first_step) == first_step)
    }

    /// Whether the report goes beyond the last step, on the same axis.
    fn is_passed_by(&self, reported: &ReportedCurve) -> bool {
        let Some((axis, series)) = &reported.stepped else { return false };
        let reported_step = series.points.last().map(|point| point.step);
        *axis == self.axis && reported_step > self.last().map(|point| point.step)
    }

    /// Moves the points to [`Axis::Report`]. The nodes number theirs differently, so only the
    /// summary remains.
    fn number_points(&mut self) {
        self.axis = Axis::Report;
        self.parts.clear();
        for (number, point) in (1..).zip(&mut self.points) {
            point.step = number;
        }
    }

    /// Appends the points of a generation to those of earlier ones. Repeated steps get their new
    /// values. Values without steps are numbered on, because nothing shows which are repeated.
    fn continued(
        earlier: Option<Self>,
        generation: Generation,
        reported: &ReportedCurve,
    ) -> Option<Self> {
        // A restarted program often prints a value before its better source has it.
        let source = reported.source;
        let is_worse = earlier.as_ref().is_some_and(|curve| curve.source > source);
        if is_worse && !earlier.as_ref().is_some_and(|curve| curve.is_passed_by(reported)) {
            return earlier;
        }
        let axis = reported.stepped.as_ref().map_or(Axis::Report, |(axis, _)| *axis);
        let earlier = earlier.filter(|curve| {
            // A worse source of this generation may have continued the curve of a better one.
            let is_continued = curve.parts.last().is_some_and(|part| part.generation == generation);
            curve.source == source || curve.axis == axis || is_continued
        });
        let mut curve = earlier.unwrap_or_else(|| Self::empty(source, axis));
        curve.source = source;

        let mut reported_before = curve.parts.pop_if(|part| part.generation == generation);
        if let Some(part) = reported_before {
            curve.points.retain(|point| point.step < part.first_step);
        }
        if curve.axis != axis && curve.axis != Axis::Report {
            curve.number_points();
            reported_before = None;
        }

        let series = match &reported.stepped {
            Some((axis, series)) if *axis == curve.axis => series,
            _ => &reported.numbered,
        };
        let offset = match (curve.axis, reported_before) {
            (Axis::Step | Axis::Epoch, _) => 0,
            (Axis::Report, Some(part)) => part.first_step.saturating_sub(1),
            (Axis::Report, None) => curve.last().map_or(0, |point| point.step),
        };
        // Printed values do not replace those of a better source, which may still continue.
        let lowest_step = match (source, reported_before, curve.last()) {
            (Source::Output, Some(part), _) => part.first_step,
            (Source::Output, None, Some(last)) if is_worse => last.step.saturating_add(1),
            _ => 0,
        };
        let first_step = series.points.first()?.step.saturating_add(offset).max(lowest_step);
        curve.points.retain(|point| point.step < first_step);
        curve.parts.retain(|part| part.first_step < first_step);
        curve.parts.push(Part { generation, first_step });

        for point in &series.points {
            let step = point.step.saturating_add(offset);
            if step >= lowest_step {
                curve.points.push(Point::new(step, point.value()));
            }
        }
        // A job can write its own report, so the order cannot be relied on.
        curve.points.sort_by_key(|point| point.step);
        curve.is_thinned |= series.is_thinned;
        Some(curve)
    }
}
