//! A model of where trials fail, with which a search turns away from those regions.

use crate::gaussian_process::{GaussianProcess, Kernel, Prior};
use crate::history::{History, Observation};
use crate::rng::SeededRng;
use crate::sampling::Propose;
use crate::space::{Point, Space};

/// How many of the most recent trials with a result, and as many without one, the model is fitted
/// to.
const MAX_OBSERVATIONS: usize = 40;
/// How many of the last trials decide how careful the search is.
const RECENT_TRIALS: usize = 10;
/// A model with a larger error, relative to the variance, has found no connection to the
/// parameters.
const MAX_VALIDATION_ERROR: f64 = 0.8;
/// The probability of failure that is accepted after no recent failure, and after many.
const MAX_RISK: f64 = 0.4;
const MIN_RISK: f64 = 0.1;
/// If a larger share of the last trials has failed, the search is taken to be in a failing region,
/// whatever the model says.
const MAX_CHANCE_SHARE: f64 = 0.5;
/// How many points are proposed before the least risky one is taken.
const MAX_PROPOSALS: usize = 16;

/// A regression of whether trials fail, scaled to mean 0 and variance 1.
pub(crate) struct Risk {
    /// `None` unless the failures depend on the parameters.
    process: Option<GaussianProcess>,
    /// The highest prediction at which a point is still tried.
    limit: f64,
    /// Whether trials seem to fail regardless of their parameters, as they do on a bad node.
    pub(crate) is_chance: bool,
}

impl Risk {
    pub(crate) fn new(space: &Space, history: &History) -> Self {
        let recent = |has_failed: bool| {
            let done = history.done.iter().rev();
            done.filter(move |trial| trial.has_failed() == has_failed).take(MAX_OBSERVATIONS)
        };
        let trials: Vec<&Observation> = recent(true).chain(recent(false)).collect();
        let rate = recent(true).count() as f64 / trials.len() as f64;
        if !(rate > 0.0 && rate < 1.0) {
            return Self { process: None, limit: 0.0, is_chance: false };
        }
        let scaled = |probability: f64| (probability - rate) / (rate * (1.0 - rate)).sqrt();
        let label = |trial: &&Observation| scaled(f64::from(u8::from(trial.has_failed())));
        let labels: Vec<f64> = trials.iter().map(label).collect();
        let points: Vec<Point> = trials.iter().map(|trial| trial.point.clone()).collect();
        let kernel = Kernel::fit(space.choice_axes(), Prior::Sparse, &points, &labels);
        let process = GaussianProcess::new(kernel, points, &labels);
        let process = process.filter(|process| process.validation_error() < MAX_VALIDATION_ERROR);
        // The best values often lie at the edge of a failing region. The more of the last trials
        // have crossed it, the further the search keeps away.
        let last = history.done.iter().rev().take(RECENT_TRIALS);
        let share = last.filter(|trial| trial.has_failed()).count() as f64 / RECENT_TRIALS as f64;
        let is_chance = process.is_none() && share <= MAX_CHANCE_SHARE;
        Self { process, limit: scaled((MAX_RISK - share).max(MIN_RISK)), is_chance }
    }

    /// Returns by how much a point is too risky, which is 0 if it may be tried.
    pub(crate) fn excess(&self, point: &[f64]) -> f64 {
        self.process.as_ref().map_or(0.0, |process| (process.mean(point) - self.limit).max(0.0))
    }
}

/// A model whose risky proposals are rejected.
pub(crate) struct Cautious<M> {
    pub(crate) model: M,
    pub(crate) risk: Risk,
}

impl<M: Propose> Propose for Cautious<M> {
    fn propose(&mut self, history: &History, rng: &mut SeededRng) -> Point {
        let mut safest = (f64::INFINITY, Point::new());
        for _ in 0..MAX_PROPOSALS {
            let point = self.model.propose(history, rng);
            let excess = self.risk.excess(&point);
            if excess == 0.0 {
                return point;
            }
            if excess < safest.0 {
                safest = (excess, point);
            }
        }
        safest.1
    }
}
