//! Bayesian optimisation: a Gaussian process models the objective, and the next point maximises the
//! expected improvement.

use crate::bfgs::minimize;
use crate::gaussian_process::{GaussianProcess, Kernel, Prior, normalize};
use crate::history::{History, Observation};
use crate::normal::{self, LOG_SQRT_TAU};
use crate::risk::Risk;
use crate::rng::SeededRng;
use crate::sampling::Propose;
use crate::settings::Settings;
use crate::space::{Point, Space, Values};

/// The maximum number of trials that the process is fitted to, since fitting takes cubic time. Half
/// of them are the best trials and half the most recent.
const MAX_OBSERVATIONS: usize = 100;
/// The number of random points at which the acquisition function is evaluated, and the number of
/// points from which it is then optimised.
const ACQUISITION_SAMPLES: usize = 500;
const OPTIMIZER_STARTS: usize = 8;

/// Accepts the settings of scikit-optimize, but always uses a Gaussian process and expected
/// improvement, whichever estimator and acquisition function they name.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Bayesian {
    /// The number of initial trials that are sampled at random.
    startup: usize,
}

impl Bayesian {
    pub(crate) fn new(settings: &mut Settings<'_>) -> Self {
        let estimator = settings.one_of("base_estimator", &["GP", "RF", "ET", "GBRT"], "Bayesian");
        if estimator.is_some_and(|estimator| estimator != "GP") {
            settings.ignore("base_estimator", "the model is always a Gaussian process");
        }
        let functions = ["gp_hedge", "LCB", "EI", "PI", "EIps", "PIps"];
        if settings.one_of("acq_func", &functions, "Bayesian").is_some_and(|name| name != "EI") {
            settings.ignore("acq_func", "the expected improvement (EI) is always used");
        }
        let optimizers = ["auto", "sampling", "lbfgs"];
        if settings.one_of("acq_optimizer", &optimizers, "Bayesian") == Some("sampling") {
            settings.ignore("acq_optimizer", "the best samples are always refined by BFGS");
        }
        let message = "n_initial_points should be great or equal than zero";
        let startup = settings.integer("n_initial_points", 0, message);
        Self { startup: startup.map_or(10, |startup| startup as usize) }
    }

    pub(crate) fn model<'a>(&self, space: &'a Space, history: &History) -> Model<'a> {
        let risk = Risk::new(space, history);
        let mut model = Model { space, risk, points: Vec::new(), values: Vec::new(), kernel: None };
        let measured: Vec<&Observation> = history.measured().collect();
        if history.done.len() >= self.startup && measured.len() >= 2 && !space.axes.is_empty() {
            let observations = select_observations(measured);
            model.points =
                observations.iter().map(|observation| observation.point.clone()).collect();
            model.values =
                normalize(observations.iter().map(|observation| observation.loss).collect());
            model.kernel =
                Some(Kernel::fit(space.choice_axes(), Prior::Dense, &model.points, &model.values));
        }
        model
    }
}

/// Selects the trials that the process is fitted to.
fn select_observations(done: Vec<&Observation>) -> Vec<&Observation> {
    if done.len() <= MAX_OBSERVATIONS {
        return done;
    }
    let (old, new) = done.split_at(done.len() - MAX_OBSERVATIONS / 2);
    let mut best: Vec<&Observation> = old.to_vec();
    best.sort_by(|a, b| a.loss.total_cmp(&b.loss));
    best.truncate(MAX_OBSERVATIONS - new.len());
    [&best[..], new].concat()
}

/// The model fitted at the start of a batch.
pub(crate) struct Model<'a> {
    space: &'a Space,
    risk: Risk,
    points: Vec<Point>,
    values: Vec<f64>,
    /// `None` until there are enough observations.
    kernel: Option<Kernel>,
}

impl Model<'_> {
    /// Returns the process with the running trials added at their predicted mean, so that parallel
    /// trials explore elsewhere.
    fn process(&self, history: &History) -> Option<GaussianProcess> {
        let kernel = self.kernel.clone()?;
        let process = GaussianProcess::new(kernel, self.points.clone(), &self.values)?;
        let running = &history.running[history.running.len().saturating_sub(MAX_OBSERVATIONS)..];
        if running.is_empty() {
            return Some(process);
        }
        let mut points = self.points.clone();
        let mut values = self.values.clone();
        values.extend(running.iter().map(|point| process.mean(point)));
        points.extend(running.iter().cloned());
        GaussianProcess::new(process.kernel, points, &values)
    }

    /// Moves each numeric coordinate to the nearest allowed value.
    fn snap(&self, mut point: Point) -> Point {
        for (axis, at) in self.space.axes.iter().zip(&mut point) {
            if let Values::Numbers(numbers) = &axis.values {
                *at = numbers.snap(*at);
            }
        }
        point
    }
}

impl Propose for Model<'_> {
    fn propose(&mut self, history: &History, rng: &mut SeededRng) -> Point {
        let random_point = self.space.draw(rng);
        let Some(process) = self.process(history) else { return random_point };
        let observed = self.values.iter().zip(&self.points);
        let Some((best_loss, best)) = observed.min_by(|(a, _), (b, _)| a.total_cmp(b)) else {
            return random_point;
        };

        let acquisition = |point: &[f64]| {
            if self.risk.excess(point) > 0.0 {
                (f64::INFINITY, vec![0.0; point.len()])
            } else {
                negative_log_improvement(&process, *best_loss, point)
            }
        };

        let samples = (0..ACQUISITION_SAMPLES).map(|_| self.space.draw(rng));
        let mut samples: Vec<(f64, Point)> =
            samples.map(|point| (acquisition(&point).0, point)).collect();
        samples.sort_by(|(a, _), (b, _)| a.total_cmp(b));

        let mut starts = vec![(acquisition(best).0, best.clone()), samples.swap_remove(0)];
        // The other starts are sampled in proportion to their expected improvement (Gumbel trick),
        // so that they do not all lead to one local optimum.
        let keyed = samples
            .into_iter()
            .map(|(value, point)| (value + libm::log(-libm::log(1.0 - rng.unit())), value, point));
        let mut keyed: Vec<(f64, f64, Point)> = keyed.collect();
        keyed.sort_by(|(a, ..), (b, ..)| a.total_cmp(b));
        starts.extend(
            keyed.into_iter().take(OPTIMIZER_STARTS - 2).map(|(_, value, point)| (value, point)),
        );

        let mut candidates: Vec<(f64, Point)> = Vec::new();
        for (value, start) in starts {
            let minimum = minimize(acquisition, start.clone(), [0.0, 1.0], 1e-3, 50);
            let point = self.snap(minimum.at);
            candidates.push((acquisition(&point).0, point));
            candidates.push((value, start));
        }

        candidates.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        let untried =
            candidates.into_iter().find(|(_, point)| !history.has_seen(self.space, point));
        untried.map_or(random_point, |(_, point)| point)
    }
}

/// Returns the negative log of the expected improvement over `best_loss` at a point, and its
/// gradient.
fn negative_log_improvement(
    process: &GaussianProcess,
    best_loss: f64,
    point: &[f64],
) -> (f64, Vec<f64>) {
    let prediction = process.predict(point);
    let deviation = prediction.variance.sqrt();
    let z_score = (best_loss - prediction.mean) / deviation;
    // The contributions of the mean and of the deviation to the expected improvement, in units of
    // the deviation.
    let (log, mean_share, deviation_share) = if z_score > -6.0 {
        let [below, density] = [normal::cdf(z_score), normal::density(z_score)];
        let improvement = z_score * below + density;
        (libm::log(improvement), below / improvement, density / improvement)
    } else {
        // In the far tail the expression above cancels out, so use the first terms of its
        // asymptotic series.
        let square = z_score * z_score;
        let log = -0.5 * square - LOG_SQRT_TAU - libm::log(square + 3.0);
        (log, -z_score + 2.0 / -z_score, square + 3.0)
    };
    let gradients = prediction.mean_gradient.iter().zip(&prediction.variance_gradient);
    let gradient = gradients.map(|(mean, variance)| {
        (mean_share * mean - deviation_share * variance / (2.0 * deviation)) / deviation
    });
    (-(log + libm::log(deviation)), gradient.collect())
}
