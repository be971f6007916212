//! One run of CMA-ES (Hansen 2016, "The CMA Evolution Strategy: A Tutorial"): a normal distribution
//! whose mean moves towards good points and whose covariance adapts to their spread.

use crate::matrix::{Matrix, add, dot};
use crate::rng::SeededRng;

/// The search distribution and its evolution paths.
#[derive(Debug, Clone)]
pub(crate) struct Evolution {
    rates: Rates,
    mean: Vec<f64>,
    sigma: f64,
    covariance: Matrix,
    /// The eigenvectors of the covariance, as columns. `deviations` holds the standard deviation
    /// along each.
    axes: Matrix,
    deviations: Vec<f64>,
    /// The evolution paths of the mean: `path` adapts the step size and `shape_path` the
    /// covariance.
    path: Vec<f64>,
    shape_path: Vec<f64>,
    generation: i32,
    /// The best value of each generation.
    best: Vec<f64>,
}

/// Constants derived from the dimension and the population size, named as in the tutorial.
#[derive(Debug, Clone)]
struct Rates {
    weights: Vec<f64>,
    mu_eff: f64,
    c_sigma: f64,
    d_sigma: f64,
    c_c: f64,
    c_1: f64,
    c_mu: f64,
    /// The expected length of a normal vector.
    chi: f64,
}

impl Rates {
    fn new(dimension: usize, size: usize) -> Self {
        let n = dimension as f64;
        let raw: Vec<f64> = (1..=size)
            .map(|rank| libm::log((size as f64 + 1.0) / 2.0) - libm::log(rank as f64))
            .collect();
        let effective = |weights: &[f64]| {
            let sum: f64 = weights.iter().sum();
            sum * sum / weights.iter().map(|weight| weight * weight).sum::<f64>()
        };
        let (good, bad) = raw.split_at(size / 2);
        let mu_eff = effective(good);

        // The tutorial uses 2 instead of 5. Searches have hundreds of trials, not thousands, so the
        // covariance must adapt sooner.
        let c_1 = (5.0 / ((n + 1.3) * (n + 1.3) + mu_eff)).min(0.4);
        let c_mu = 2.0 * (mu_eff - 2.0 + 1.0 / mu_eff) / ((n + 2.0) * (n + 2.0) + mu_eff);
        let c_mu = c_mu.min(1.0 - c_1 - 1e-8);
        let negative_scale = (1.0 + c_1 / c_mu)
            .min(1.0 + 2.0 * effective(bad) / (mu_eff + 2.0))
            .min((1.0 - c_1 - c_mu) / (n * c_mu));
        let sum = |sign: f64| raw.iter().map(|weight| (sign * weight).max(0.0)).sum::<f64>();
        let [positive, negative] = [sum(1.0), sum(-1.0)];
        let share = |weight: &f64| {
            if *weight >= 0.0 { weight / positive } else { negative_scale * weight / negative }
        };

        let c_sigma = (mu_eff + 2.0) / (n + mu_eff + 5.0);
        Self {
            weights: raw.iter().map(share).collect(),
            mu_eff,
            c_sigma,
            d_sigma: 1.0 + 2.0 * (((mu_eff - 1.0) / (n + 1.0)).sqrt() - 1.0).max(0.0) + c_sigma,
            c_c: (4.0 + mu_eff / n) / (n + 4.0 + 2.0 * mu_eff / n),
            c_1,
            c_mu,
            chi: n.sqrt() * (1.0 - 1.0 / (4.0 * n) + 1.0 / (21.0 * n * n)),
        }
    }
}

impl Evolution {
    pub(crate) fn new(mean: Vec<f64>, sigma: f64, size: usize) -> Self {
        let len = mean.len();
        let identity = Matrix::new(len, |row, column| f64::from(u8::from(row == column)));
        Self {
            rates: Rates::new(len, size),
            sigma,
            covariance: identity.clone(),
            axes: identity,
            deviations: vec![1.0; len],
            path: vec![0.0; len],
            shape_path: vec![0.0; len],
            generation: 0,
            best: Vec::new(),
            mean,
        }
    }

    /// Returns the population size.
    pub(crate) fn size(&self) -> usize {
        self.rates.weights.len()
    }

    /// Samples a point in the unit cube.
    pub(crate) fn draw(&self, rng: &mut SeededRng) -> Vec<f64> {
        let mut at = Vec::new();
        for _ in 0..10 * self.mean.len() {
            let along: Vec<f64> =
                self.deviations.iter().map(|deviation| deviation * rng.normal()).collect();
            let steps = self.axes.times(&along);
            at = self.mean.iter().zip(steps).map(|(mean, step)| mean + self.sigma * step).collect();
            if at.iter().all(|at| (0.0..=1.0).contains(at)) {
                return at;
            }
        }
        at.into_iter().map(|at: f64| at.clamp(0.0, 1.0)).collect()
    }

    /// Multiplies a step by the inverse square root of the covariance. The result's norm is its
    /// Mahalanobis distance.
    fn whiten(&self, step: &[f64]) -> Vec<f64> {
        let len = step.len();
        let along = (0..len).map(|axis| {
            let along: f64 = (0..len).map(|row| self.axes[row][axis] * step[row]).sum();
            along / self.deviations[axis]
        });
        self.axes.times(&along.collect::<Vec<_>>())
    }

    /// Updates the distribution from one generation, sorted best first.
    pub(crate) fn update(&mut self, points: &[Vec<f64>], losses: &[f64]) {
        let Rates { weights, mu_eff, c_sigma, d_sigma, c_c, c_1, c_mu, chi } = self.rates.clone();
        let n = self.mean.len() as f64;
        self.generation += 1;
        self.best.push(losses[0]);
        // Clip long steps: points sampled before the distribution moved may lie far outside it
        // (Hansen 2011, "Injecting").
        let max_length = n.sqrt() + 2.0 * n / (n + 2.0);
        let steps: Vec<(Vec<f64>, f64)> = points
            .iter()
            .map(|point| {
                let step = point.iter().zip(&self.mean).map(|(at, mean)| (at - mean) / self.sigma);
                let step: Vec<f64> = step.collect();
                let length = norm(&self.whiten(&step));
                let factor = (max_length / length).min(1.0);
                (step.into_iter().map(|part| part * factor).collect(), length * factor)
            })
            .collect();
        let mut mean_step = vec![0.0; self.mean.len()];
        for (weight, (step, _)) in weights.iter().zip(&steps).take(weights.len() / 2) {
            add(&mut mean_step, *weight, step);
        }
        add(&mut self.mean, self.sigma, &mean_step);
        // A clipped step can leave the unit cube, which has no feasible points outside it.
        self.mean.iter_mut().for_each(|at| *at = at.clamp(0.0, 1.0));

        let whitened = self.whiten(&mean_step);
        scale(&mut self.path, 1.0 - c_sigma);
        add(&mut self.path, (c_sigma * (2.0 - c_sigma) * mu_eff).sqrt(), &whitened);
        let length = norm(&self.path);
        let growth = (c_sigma / d_sigma * (length / chi - 1.0)).min(1.0);
        self.sigma = (self.sigma * libm::exp(growth)).min(1.0);

        let settled = 1.0 - (1.0 - c_sigma).powi(2 * (self.generation + 1));
        let is_steady = length / settled.sqrt() < (1.4 + 2.0 / (n + 1.0)) * chi;
        scale(&mut self.shape_path, 1.0 - c_c);
        if is_steady {
            add(&mut self.shape_path, (c_c * (2.0 - c_c) * mu_eff).sqrt(), &mean_step);
        }
        let lost = if is_steady { 0.0 } else { c_c * (2.0 - c_c) };
        let kept = 1.0 + c_1 * lost - c_1 - c_mu * weights.iter().sum::<f64>();
        let mut covariance = Matrix::new(self.mean.len(), |row, column| {
            kept * self.covariance[row][column]
                + c_1 * self.shape_path[row] * self.shape_path[column]
        });
        for (weight, (step, length)) in weights.iter().zip(&steps) {
            let weight =
                if *weight < 0.0 { weight * n / (length * length + 1e-8) } else { *weight };
            for row in 0..step.len() {
                add(&mut covariance[row], c_mu * weight * step[row], step);
            }
        }
        self.covariance = covariance;
        let (values, axes) = self.covariance.eigen();
        self.axes = axes;
        self.deviations = values.into_iter().map(|value| value.max(1e-16).sqrt()).collect();
    }

    /// Returns whether the run has converged: the distribution is negligibly narrow, or the best
    /// value has been constant over recent generations.
    pub(crate) fn has_converged(&self) -> bool {
        let widest = self.deviations.iter().copied().fold(0.0, f64::max) * self.sigma;
        let window = 10 + 30 * self.mean.len() / self.size();
        let last = self.best.len().checked_sub(window).map(|from| &self.best[from..]);
        let is_flat = last.is_some_and(|last| last.iter().all(|best| *best == last[0]));
        widest < 1e-7 || is_flat
    }
}

fn norm(vector: &[f64]) -> f64 {
    dot(vector, vector).sqrt()
}

fn scale(vector: &mut [f64], factor: f64) {
    for part in vector.iter_mut() {
        *part *= factor;
    }
}
