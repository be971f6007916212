//! The means of a curve's intervals. A thinned curve has only their extremes, whose average is far
//! from the mean if the noise is skewed, as that of a loss is.

use muster_model::curves::Point;
use muster_proto::v1::IntervalMean;

/// Divides the finite values of a curve into a limited number of intervals. All but the last have
/// the same number of values.
#[derive(Debug)]
pub(super) struct Means {
    intervals: Vec<IntervalMean>,
    max_intervals: usize,
    values_per_interval: u64,
}

impl Means {
    pub(super) fn new(limit: usize) -> Self {
        // Intervals are joined in pairs.
        let max_intervals = limit.max(1).next_multiple_of(2);
        Self { intervals: Vec::new(), max_intervals, values_per_interval: 1 }
    }

    pub(super) fn push(&mut self, point: Point) {
        if !point.value().is_finite() {
            return;
        }

        let single = IntervalMean { last_step: point.step, value: point.value(), count: 1 };
        if let Some(last) = self.intervals.last_mut()
            && last.count < self.values_per_interval
        {
            *last = join(*last, single);
            return;
        }

        if self.intervals.len() == self.max_intervals {
            let (pairs, _) = self.intervals.as_chunks();
            self.intervals = pairs.iter().map(|&[first, second]| join(first, second)).collect();
            self.values_per_interval *= 2;
        }
        self.intervals.push(single);
    }

    pub(super) fn into_intervals(self) -> Vec<IntervalMean> {
        self.intervals
    }
}

fn join(first: IntervalMean, second: IntervalMean) -> IntervalMean {
    let count = first.count + second.count;
    // A sum of large values could overflow.
    let share = second.count as f64 / count as f64;
    let value = first.value * (1.0 - share) + second.value * share;
    IntervalMean { last_step: second.last_step, value, count }
}
