//! Tree-structured Parzen estimators (Bergstra et al. 2011, with the defaults of Watanabe 2023):
//! samples where good trials are dense and the others are sparse.

use crate::history::History;
use crate::parzen::Density;
use crate::rng::SeededRng;
use crate::sampling::Propose;
use crate::settings::Settings;
use crate::space::{Point, Space};

/// Only this many of the most recent bad trials are used. Among thousands, older ones have almost
/// no weight.
const MAX_BAD_TRIALS: usize = 1000;

/// Settings of both `tpe` and `multivariate-tpe`. Both model the parameters jointly, which finds
/// better values than modelling each alone.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Tpe {
    /// The number of initial trials that are sampled at random.
    startup: usize,
    /// The number of candidates from which the best is chosen.
    candidates: usize,
    gamma: Option<f64>,
    prior_weight: f64,
}

impl Default for Tpe {
    fn default() -> Self {
        Self { startup: 10, candidates: 24, gamma: None, prior_weight: 1.0 }
    }
}

impl Tpe {
    /// Accepts the settings of both hyperopt and Optuna, which are separate services in Katib.
    pub(crate) fn new(settings: &mut Settings<'_>) -> Self {
        let gamma = settings.float(
            "gamma",
            |gamma| 0.0 < gamma && gamma < 1.0,
            "gamma should be in the range of (0, 1)",
        );
        let prior_weight = settings.float(
            "prior_weight",
            |weight| weight > 0.0 && weight.is_finite(),
            "prior_weight should be great than zero",
        );
        let hyperopt =
            settings.integer("n_EI_candidates", 1, "n_EI_candidates should be great than zero");
        let message = "n_ei_candidates should be greate or equal than zero";
        let optuna = settings.integer("n_ei_candidates", 0, message);
        let message = "n_startup_trials should be greate or equal than zero";
        let startup = settings.integer("n_startup_trials", 0, message);
        let defaults = Self::default();
        Self {
            startup: startup.map_or(defaults.startup, |startup| startup as usize),
            // More candidates than this would only cost time.
            candidates: hyperopt
                .or(optuna)
                .map_or(defaults.candidates, |candidates| candidates.clamp(1, 10_000) as usize),
            gamma,
            prior_weight: prior_weight.unwrap_or(defaults.prior_weight),
        }
    }

    /// Returns how many of `len` trials count as good.
    fn good_count(&self, len: usize) -> usize {
        let good = match self.gamma {
            Some(gamma) => gamma * (len as f64).sqrt(),
            None => 0.1 * len as f64,
        };
        (good.ceil() as usize).min(25)
    }

    pub(crate) fn model<'a>(
        &'a self,
        space: &'a Space,
        history: &History,
        axes: Vec<usize>,
    ) -> Model<'a> {
        let mut order: Vec<usize> = (0..history.done.len()).collect();
        order.sort_by(|a, b| history.done[*a].loss.total_cmp(&history.done[*b].loss));
        let mut is_good = vec![false; order.len()];
        let good_count = self.good_count(history.measured().count());
        order[..good_count].iter().for_each(|index| is_good[*index] = true);
        Model { tpe: self, space, is_good, axes }
    }
}

/// The model fitted at the start of a batch.
pub(crate) struct Model<'a> {
    tpe: &'a Tpe,
    space: &'a Space,
    /// One flag for each trial that has ended.
    is_good: Vec<bool>,
    /// The axes that are modelled. The others are sampled at random.
    axes: Vec<usize>,
}

impl Model<'_> {
    /// Samples the modelled axes and writes them to `point`.
    fn draw(&self, history: &History, rng: &mut SeededRng, point: &mut Point) {
        let part = |is_good: bool| {
            let done = history.done.iter().zip(&self.is_good);
            done.filter(move |(_, good)| **good == is_good)
                .map(|(observation, _)| &observation.point)
        };
        let weight = self.tpe.prior_weight;
        let good: Vec<&Point> = part(true).collect();
        let good = Density::new(self.space, &self.axes, &good, weight);
        // Running trials count as bad, so that parallel trials explore elsewhere.
        let bad: Vec<&Point> = part(false).chain(&history.running).collect();
        let last = &bad[bad.len().saturating_sub(MAX_BAD_TRIALS)..];
        let bad = Density::new(self.space, &self.axes, last, weight);
        let mut best = f64::NEG_INFINITY;
        let mut candidate = point.clone();
        for _ in 0..self.tpe.candidates {
            good.draw(rng, &mut candidate);
            let gain = good.log_density(&candidate) - bad.log_density(&candidate);
            if gain > best {
                best = gain;
                point.clone_from(&candidate);
            }
        }
    }
}

impl Propose for Model<'_> {
    fn propose(&mut self, history: &History, rng: &mut SeededRng) -> Point {
        let mut point = self.space.draw(rng);
        if history.done.len() >= self.tpe.startup && self.is_good.contains(&true) {
            self.draw(history, rng, &mut point);
        }
        point
    }
}
