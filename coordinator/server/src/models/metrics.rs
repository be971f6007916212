//! Finds the values that a job has reported when it wrote a model.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use muster_kinds::models::VersionMetric;
use muster_model::curves::Axis;
use muster_proto::v1::CurvePoints;
use muster_sessions::{AgentCalls, CurveDetail, CurvePiece, CurveQuery, CurveSource};
use muster_state::{Job, State};

/// A node usually reads a value within this time after the program has printed it.
const READ_DELAY_MS: u64 = 200;
/// The clock of files is too coarse to tell which of two points this close is theirs.
const CLOCK_TICK_MS: u64 = 10;
/// A curve that begins this soon after a file was written has begun with that file.
const MAX_START_DELAY_MS: u64 = 2000;
/// How long the nodes may take to send the points.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the values of a job's curves at a time, in milliseconds by its node's clock. Returns
/// `None` if the times of its points are unknown, or all are much later.
pub(super) async fn reported_at(
    agents: &Arc<AgentCalls>,
    state: &State,
    job: &Job,
    time_ms: u64,
) -> Option<BTreeMap<String, VersionMetric>> {
    let query = CurveQuery { names: Vec::new(), steps: 0..=u64::MAX, detail: CurveDetail::Full };
    let source = CurveSource::of(state, job);
    let read = async {
        let mut moment = Moment { time_ms, curves: BTreeMap::new() };
        let mut pieces = agents.read_curves(source, query).await;
        while let Some(piece) = pieces.next().await {
            let CurvePiece::Points(points) = piece else { return None };
            moment.add(&points)?;
        }
        moment.metrics()
    };
    tokio::time::timeout(READ_TIMEOUT, read).await.ok()?
}

/// The points of curves around a time.
struct Moment {
    time_ms: u64,
    curves: BTreeMap<String, Neighbours>,
}

/// The points of one curve around a time, each with its distance from it.
#[derive(Default)]
struct Neighbours {
    /// The time of its first point.
    start_ms: Option<u64>,
    before: Option<(u64, VersionMetric)>,
    /// The later points that may only have been read late.
    late: Vec<(u64, VersionMetric)>,
    after: Option<(u64, VersionMetric)>,
    /// Whether more than one point is later.
    continues: bool,
}

impl Neighbours {
    /// Decides which of the late points were reported with the file, and which after it.
    fn place_late_points(&mut self) {
        let late = std::mem::take(&mut self.late);
        let mut groups = late.chunk_by(|one, next| next.0 <= one.0 + CLOCK_TICK_MS);
        let Some(first) = groups.next() else { return };
        let (delay, _) = first[0];
        let is_end = first.len() == late.len() && self.after.is_none();
        let is_current = self.before.is_none_or(|(age, _)| {
            delay < age || delay + age <= CLOCK_TICK_MS || is_end && age > CLOCK_TICK_MS
        });

        let (current, later) = late.split_at(if is_current { first.len() } else { 0 });
        if let Some((_, metric)) = current.last() {
            self.before = Some((delay, *metric));
        }
        if let Some(next) = later.first() {
            self.continues |= later.len() > 1 || self.after.is_some();
            self.after = Some(*next);
        }
    }

    /// A program reports a result just before it saves the model, or just after that.
    fn is_after_nearer(&self) -> bool {
        let limit = self.before.map_or(MAX_START_DELAY_MS, |(distance, _)| distance);
        self.after.is_some_and(|(distance, _)| distance < limit)
    }
}

impl Moment {
    /// Returns `None` if the points have no times.
    fn add(&mut self, points: &CurvePoints) -> Option<()> {
        let curve = self.curves.entry(points.name.clone()).or_default();
        let has_steps = points.axis == Axis::Step.as_str();
        for (index, (step, value)) in points.steps.iter().zip(&points.values).enumerate() {
            let time_ms = *points.times_ms.get(index)?;
            let metric = VersionMetric { value: *value, step: has_steps.then_some(*step) };
            let distance = time_ms.abs_diff(self.time_ms);
            curve.start_ms.get_or_insert(time_ms);
            if time_ms <= self.time_ms {
                curve.before = Some((distance, metric));
            } else if distance <= READ_DELAY_MS {
                curve.late.push((distance, metric));
            } else if curve.after.is_none_or(|(first, _)| distance <= first + READ_DELAY_MS) {
                // Of the values that a busy node has read at once, the last is the current one.
                curve.after = Some((curve.after.map_or(distance, |(first, _)| first), metric));
            } else {
                curve.continues = true;
            }
        }
        Some(())
    }

    fn metrics(mut self) -> Option<BTreeMap<String, VersionMetric>> {
        self.curves.values_mut().for_each(Neighbours::place_late_points);
        // A curve that begins only after the training has gone on is about other weights.
        let passed = self.curves.values().filter(|it| it.before.is_some() && !it.is_after_nearer());
        if let Some(delay) = passed.filter_map(|it| Some(it.after?.0)).min() {
            self.curves.retain(|_, it| it.start_ms < Some(self.time_ms + delay));
        }

        let has_begun = |curve: &&Neighbours| curve.before.is_some() || curve.is_after_nearer();
        let mut begun = self.curves.values().filter(has_begun).peekable();
        begun.peek()?;
        // A final evaluation is that of the model only if the training has not gone on.
        let is_final = begun.all(|it| it.after.is_none() || it.is_after_nearer() && !it.continues);

        let mut metrics = BTreeMap::new();
        for (name, curve) in self.curves {
            let is_evaluation = curve.before.is_none() && is_final && !curve.continues;
            let point =
                if curve.is_after_nearer() || is_evaluation { curve.after } else { curve.before };
            // JSON has no `nan`, and an earlier value would be that of other weights.
            let finite = point.filter(|(_, metric)| metric.value.is_finite());
            metrics.extend(finite.map(|(_, metric)| (name, metric)));
        }
        Some(metrics)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values_at(time_ms: u64) -> Option<Vec<(String, f64)>> {
        values_among(time_ms, [10_000, 20_000, 30_000], f64::NAN, 35_000)
    }

    fn values_among(
        time_ms: u64,
        epochs_ms: [u64; 3],
        last_loss: f64,
        test_ms: u64,
    ) -> Option<Vec<(String, f64)>> {
        let curve = |name: &str, times_ms: &[u64], values: &[f64]| CurvePoints {
            name: name.into(),
            steps: (0..).take(values.len()).collect(),
            values: values.to_vec(),
            times_ms: times_ms.to_vec(),
            ..CurvePoints::default()
        };
        let mut moment = Moment { time_ms, curves: BTreeMap::new() };
        moment.add(&curve("loss", &epochs_ms, &[0.8, 0.4, last_loss]))?;
        moment.add(&curve("test", &[test_ms], &[0.9]))?;
        Some(moment.metrics()?.into_iter().map(|(name, it)| (name, it.value)).collect())
    }

    #[test]
    fn a_file_gets_the_nearest_values_and_only_the_last_one_gets_the_evaluation() {
        let only = |name: &str, value| Some(vec![(name.to_owned(), value)]);
        assert_eq!(values_at(1000), None);
        assert_eq!(values_at(11_000), only("loss", 0.8));
        assert_eq!(values_at(19_000), only("loss", 0.4));
        assert_eq!(values_at(20_500), only("loss", 0.4));
        assert_eq!(values_at(30_500), only("test", 0.9));
    }

    #[test]
    fn short_epochs_are_told_apart_unless_they_were_read_at_once() {
        let at = |time_ms, epochs_ms| values_among(time_ms, epochs_ms, 0.2, 1160).unwrap();
        let loss = |value| ("loss".to_owned(), value);
        for (time_ms, value) in [(997, 0.8), (1003, 0.8), (1047, 0.4), (1053, 0.4)] {
            assert_eq!(at(time_ms, [1000, 1050, 1100]), [loss(value)], "{time_ms}");
        }
        let last = [loss(0.2), ("test".to_owned(), 0.9)];
        assert_eq!(at(1098, [1000, 1050, 1100]), last);
        assert_eq!(at(1001, [1000, 1002, 1004]), last);
        assert_eq!(at(1070, [1000, 1050, 1150]), last);
    }
}
