//! Parzen estimators: a density with one kernel per observed point and one wide kernel as the
//! prior.

use std::f64::consts::TAU;

use crate::normal;
use crate::rng::SeededRng;
use crate::space::{Numbers, Point, Space, Values};

/// A density over some axes of a space.
pub(crate) struct Density<'a> {
    /// The weight of each kernel. They sum to 1.
    weights: Vec<f64>,
    /// The logarithms of the weights.
    logs: Vec<f64>,
    axes: Vec<(usize, Kernels<'a>)>,
}

enum Kernels<'a> {
    Choices {
        /// The choice of each point.
        observed: Vec<usize>,
        /// A kernel's probability for its observed choice, and for each other choice.
        shares: [f64; 2],
        len: usize,
    },
    Numbers {
        numbers: &'a Numbers,
        means: Vec<f64>,
        deviations: Vec<f64>,
        /// The log of each kernel's normalising constant: its mass in `[0, 1]`, times the
        /// Gaussian's own constant if there is no grid.
        masses: Vec<f64>,
    },
}

impl<'a> Density<'a> {
    /// Builds the density from points, ordered oldest first.
    pub(crate) fn new(
        space: &'a Space,
        axes: &[usize],
        points: &[&Point],
        prior_weight: f64,
    ) -> Self {
        let mut weights = recency_weights(points.len());
        weights.push(prior_weight);
        let sum: f64 = weights.iter().sum();
        for weight in weights.iter_mut() {
            *weight /= sum;
        }
        let kernels = |&axis: &usize| {
            let at = points.iter().map(|point| point[axis]);
            let kernels = match &space.axes[axis].values {
                Values::Choices(choices) => {
                    Kernels::of_choices(at.map(|at| at as usize), choices.len(), prior_weight)
                }
                Values::Numbers(numbers) => Kernels::of_numbers(numbers, at.collect()),
            };
            (axis, kernels)
        };
        let logs = weights.iter().map(|weight| libm::log(*weight)).collect();
        Self { weights, logs, axes: axes.iter().map(kernels).collect() }
    }

    /// Samples a value for each axis of this density and writes it to `point`.
    pub(crate) fn draw(&self, rng: &mut SeededRng, point: &mut Point) {
        let mut share = rng.unit();
        let kernel = self.weights.iter().position(|weight| {
            share -= weight;
            share < 0.0
        });
        let kernel = kernel.unwrap_or(self.weights.len() - 1);
        for (axis, kernels) in &self.axes {
            point[*axis] = kernels.draw(kernel, rng);
        }
    }

    /// The logarithm of the density at a point.
    pub(crate) fn log_density(&self, point: &Point) -> f64 {
        let mut logs = self.logs.clone();
        for (axis, kernels) in &self.axes {
            kernels.add_logs(point[*axis], &mut logs);
        }
        let max_log = logs.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        // Kernels that are this much smaller have no effect on the sum.
        let near = logs.iter().map(|log| log - max_log).filter(|log| *log > -40.0);
        max_log + libm::log(near.map(libm::exp).sum())
    }
}

/// Returns a weight for each point: 1 for the last 25, and linearly less for older ones.
fn recency_weights(len: usize) -> Vec<f64> {
    let old = len.saturating_sub(25);
    let first = 1.0 / len.max(1) as f64;
    let slope = (1.0 - first) / old.saturating_sub(1).max(1) as f64;
    (0..len).map(|index| if index < old { first + slope * index as f64 } else { 1.0 }).collect()
}

impl<'a> Kernels<'a> {
    fn of_choices(observed: impl Iterator<Item = usize>, len: usize, prior_weight: f64) -> Self {
        let observed: Vec<usize> = observed.collect();
        let prior = prior_weight / (observed.len() + 1) as f64;
        let sum = 1.0 + prior * len as f64;
        Self::Choices { observed, shares: [(1.0 + prior) / sum, prior / sum], len }
    }

    fn of_numbers(numbers: &'a Numbers, mut means: Vec<f64>) -> Self {
        let len = means.len();
        let mut order: Vec<usize> = (0..len).collect();
        order.sort_by(|a, b| means[*a].total_cmp(&means[*b]));
        // Half of Optuna's minimum bandwidth, which gives better results on all benchmark
        // functions.
        let min_deviation = 0.5 / (len as f64 + 2.0).min(100.0);
        let mut deviations = vec![0.0; len];
        for (rank, &index) in order.iter().enumerate() {
            // Use the distance to the farther neighbour. The ends of the range count only if there
            // is no neighbour.
            let before = rank.checked_sub(1).map(|rank| means[index] - means[order[rank]]);
            let after = order.get(rank + 1).map(|next| means[*next] - means[index]);
            let distance = match (before, after) {
                (None, None) => means[index].max(1.0 - means[index]),
                (before, after) => before.unwrap_or(0.0).max(after.unwrap_or(0.0)),
            };
            deviations[index] = distance.clamp(min_deviation, 1.0);
        }
        means.push(0.5);
        deviations.push(if numbers.is_normal { 1.0 / 6.0 } else { 1.0 });
        let has_grid = numbers.edges(0.5).is_some();
        let masses = means.iter().zip(&deviations).map(|(mean, deviation)| {
            let mass = normal::between(-mean / deviation, (1.0 - mean) / deviation);
            libm::log(if has_grid { mass } else { mass * deviation * TAU.sqrt() })
        });
        let masses = masses.collect();
        Self::Numbers { numbers, means, deviations, masses }
    }

    fn draw(&self, kernel: usize, rng: &mut SeededRng) -> f64 {
        match self {
            Self::Choices { observed, shares: [own, other], len } => {
                let drawn = rng.below(*len);
                match observed.get(kernel) {
                    Some(observed) if rng.unit() < own - other => *observed as f64,
                    _ => drawn as f64,
                }
            }
            Self::Numbers { numbers, means, deviations, .. } => {
                numbers.snap(rng.normal_in_unit(means[kernel], deviations[kernel]))
            }
        }
    }

    fn add_logs(&self, at: f64, logs: &mut [f64]) {
        match self {
            Self::Choices { observed, shares, len } => {
                let [own, other] = shares.map(libm::log);
                let observed =
                    observed.iter().map(|choice| if *choice as f64 == at { own } else { other });
                let log_shares = observed.chain([-libm::log(*len as f64)]);
                logs.iter_mut().zip(log_shares).for_each(|(log, share)| *log += share);
            }
            Self::Numbers { numbers, means, deviations, masses } => {
                let edges = numbers.edges(at);
                let kernels = means.iter().zip(deviations).zip(masses);
                for (log, ((mean, deviation), mass)) in logs.iter_mut().zip(kernels) {
                    let density = match edges {
                        None => {
                            let distance = (at - mean) / deviation;
                            -0.5 * distance * distance
                        }
                        Some([from, to]) => {
                            let [from, to] = [from, to].map(|edge| (edge - mean) / deviation);
                            libm::log(normal::between(from, to).max(f64::MIN_POSITIVE))
                        }
                    };
                    *log += density - mass;
                }
            }
        }
    }
}
