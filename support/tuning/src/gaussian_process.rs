//! Regression by a Gaussian process with a Matérn 5/2 kernel, which has one scale for each axis.

use crate::bfgs::minimize;
use crate::matrix::{Matrix, dot};
use crate::space::Point;

/// The minimum noise variance, relative to the standardised values.
const MIN_NOISE: f64 = 1e-6;
const SQRT_5: f64 = 2.236_067_977_499_79;

/// The covariance function and its hyperparameters.
#[derive(Debug, Clone)]
pub(crate) struct Kernel {
    /// The inverse of each axis' squared length.
    scales: Vec<f64>,
    is_choice: Vec<bool>,
    amplitude: f64,
    noise: f64,
}

/// A Gaussian process conditioned on observed points and values.
pub(crate) struct GaussianProcess {
    pub(crate) kernel: Kernel,
    points: Vec<Point>,
    /// The inverse of the points' covariance, and its product with the values.
    inverse: Matrix,
    weights: Vec<f64>,
}

/// The predicted mean and variance at a point, and their gradients.
pub(crate) struct Prediction {
    pub(crate) mean: f64,
    pub(crate) variance: f64,
    pub(crate) mean_gradient: Vec<f64>,
    pub(crate) variance_gradient: Vec<f64>,
}

/// What is assumed about the axes before the values are seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Prior {
    /// Every axis matters. A search that ignores one too early stays at the first good point.
    Dense,
    /// An axis matters only if the values show it, and they may be noisy.
    Sparse,
}

impl Kernel {
    /// Returns the kernel with the maximum posterior probability for the values. `is_choice` says
    /// which axes have no order.
    pub(crate) fn fit(
        is_choice: Vec<bool>,
        prior: Prior,
        points: &[Point],
        values: &[f64],
    ) -> Self {
        let len = is_choice.len();
        let initial = Self { scales: vec![1.0; len], is_choice, amplitude: 1.0, noise: 1.0 };
        let negative_log_posterior =
            |logs: &[f64]| initial.with_logs(logs).negative_log_posterior(prior, points, values);
        let best = minimize(negative_log_posterior, vec![0.0; len + 2], [-20.0, 8.0], 0.03, 60);
        initial.with_logs(&best.at)
    }

    /// Returns a kernel with the given logarithms of the scales, amplitude and noise.
    fn with_logs(&self, logs: &[f64]) -> Self {
        let exp: Vec<f64> = logs.iter().map(|log| libm::exp(*log)).collect();
        let [scales @ .., amplitude, noise] = &*exp else { return self.clone() };
        let is_choice = self.is_choice.clone();
        Self { scales: scales.to_vec(), is_choice, amplitude: *amplitude, noise: noise + MIN_NOISE }
    }

    fn squares<'a>(&'a self, a: &'a [f64], b: &'a [f64]) -> impl Iterator<Item = f64> + 'a {
        a.iter().zip(b).zip(&self.is_choice).map(|((a, b), is_choice)| {
            if *is_choice { f64::from(u8::from(a != b)) } else { (a - b) * (a - b) }
        })
    }

    /// Returns the covariance of two points and its derivative with respect to their squared
    /// distance.
    fn covariance(&self, a: &[f64], b: &[f64]) -> [f64; 2] {
        let squares = self.squares(a, b).zip(&self.scales);
        let distance = SQRT_5 * squares.map(|(square, scale)| square * scale).sum::<f64>().sqrt();
        let amplitude = self.amplitude * libm::exp(-distance);
        [
            amplitude * (1.0 + distance + distance * distance / 3.0),
            -5.0 / 6.0 * amplitude * (1.0 + distance),
        ]
    }

    /// Returns the negative log posterior and its gradient with respect to the logarithms of the
    /// hyperparameters.
    fn negative_log_posterior(
        &self,
        prior: Prior,
        points: &[Point],
        values: &[f64],
    ) -> (f64, Vec<f64>) {
        let len = points.len();
        let pairs = || (0..len).flat_map(|row| (0..row).map(move |column| (row, column)));
        let covariances: Vec<[f64; 2]> =
            pairs().map(|(row, column)| self.covariance(&points[row], &points[column])).collect();
        let mut matrix = Matrix::new(len, |_, _| self.amplitude + self.noise);
        for ((row, column), [covariance, _]) in pairs().zip(&covariances) {
            matrix[row][column] = *covariance;
        }
        let Some(factor) = matrix.cholesky() else {
            return (f64::INFINITY, vec![0.0; self.scales.len() + 2]);
        };

        let whitened = factor.solve_lower(values);
        let weights = factor.solve_transposed(&whitened);
        let half_log_determinant: f64 = (0..len).map(|row| libm::log(factor[row][row])).sum();
        let mut value = half_log_determinant + 0.5 * dot(&whitened, &whitened);
        let inverse = factor.cholesky_inverse();
        let mut gradient = vec![0.0; self.scales.len() + 2];
        let [scales @ .., amplitude, noise] = &mut *gradient else { return (value, gradient) };

        for ((row, column), [covariance, derivative]) in pairs().zip(&covariances) {
            let sensitivity = inverse[row][column] - weights[row] * weights[column];
            *amplitude += sensitivity * covariance;
            let squares = self.squares(&points[row], &points[column]).zip(&self.scales);
            for (gradient, (square, scale)) in scales.iter_mut().zip(squares) {
                *gradient += sensitivity * derivative * square * scale;
            }
        }

        for (row, weight) in weights.iter().enumerate() {
            let sensitivity = 0.5 * (inverse[row][row] - weight * weight);
            *amplitude += sensitivity * self.amplitude;
            *noise += sensitivity * (self.noise - MIN_NOISE);
        }

        for (gradient, scale) in scales.iter_mut().zip(&self.scales) {
            let [cost, slope] = match prior {
                Prior::Dense => [1.0 / scale + 0.1 * scale, 0.1 * scale - 1.0 / scale],
                Prior::Sparse => [scale.sqrt(), 0.5 * scale.sqrt()],
            };
            value += cost;
            *gradient += slope;
        }

        // Both priors favour an amplitude near 1.
        value += self.amplitude - libm::log(self.amplitude);
        *amplitude += self.amplitude - 1.0;
        let noise_cost = if prior == Prior::Dense { 30.0 } else { 1.0 };
        value += noise_cost * self.noise - 0.1 * libm::log(self.noise);
        *noise += (noise_cost - 0.1 / self.noise) * (self.noise - MIN_NOISE);
        (value, gradient)
    }
}

/// Scales losses to mean 0 and standard deviation 1. Those above the median are compressed first,
/// so that a few huge ones do not make all others look equal.
pub(crate) fn normalize(mut losses: Vec<f64>) -> Vec<f64> {
    let mut sorted = losses.clone();
    sorted.sort_by(f64::total_cmp);
    let Some(&best) = sorted.first() else { return losses };
    let mut excesses = sorted.iter().map(|loss| loss - best).skip(sorted.len() / 2);
    if let Some(typical) = excesses.find(|excess| *excess > 0.0) {
        for loss in losses.iter_mut() {
            *loss = 1.0 - 1.0 / (1.0 + (*loss - best) / typical);
        }
    }
    let len = losses.len() as f64;
    let mean = losses.iter().sum::<f64>() / len;
    let variance = losses.iter().map(|loss| (loss - mean) * (loss - mean)).sum::<f64>() / len;
    let deviation = if variance > 0.0 { variance.sqrt() } else { 1.0 };
    losses.iter().map(|loss| (loss - mean) / deviation).collect()
}

impl GaussianProcess {
    pub(crate) fn new(kernel: Kernel, points: Vec<Point>, values: &[f64]) -> Option<Self> {
        let matrix = Matrix::new(points.len(), |row, column| {
            if column < row {
                kernel.covariance(&points[row], &points[column])[0]
            } else {
                kernel.amplitude + kernel.noise
            }
        });
        let inverse = matrix.cholesky()?.cholesky_inverse();
        let weights = inverse.times(values);
        Some(Self { kernel, points, inverse, weights })
    }

    pub(crate) fn mean(&self, at: &[f64]) -> f64 {
        let covariances = self.points.iter().map(|point| self.kernel.covariance(at, point)[0]);
        covariances.zip(&self.weights).map(|(covariance, weight)| covariance * weight).sum()
    }

    /// Returns the mean squared error of predicting each value from all others.
    pub(crate) fn validation_error(&self) -> f64 {
        let errors =
            self.weights.iter().enumerate().map(|(row, weight)| weight / self.inverse[row][row]);
        errors.map(|error| error * error).sum::<f64>() / self.weights.len() as f64
    }

    pub(crate) fn predict(&self, at: &[f64]) -> Prediction {
        let Kernel { scales, is_choice, amplitude, .. } = &self.kernel;
        let pairs = self.points.iter().map(|point| self.kernel.covariance(at, point));
        let (covariances, derivatives): (Vec<f64>, Vec<f64>) =
            pairs.map(|[covariance, derivative]| (covariance, derivative)).unzip();
        let solved = self.inverse.times(&covariances);
        let mut mean_gradient = vec![0.0; at.len()];
        let mut variance_gradient = vec![0.0; at.len()];
        for (index, point) in self.points.iter().enumerate() {
            let mean = 2.0 * derivatives[index] * self.weights[index];
            let variance = -4.0 * derivatives[index] * solved[index];
            for axis in 0..at.len() {
                let offset = scales[axis] * (at[axis] - point[axis]);
                mean_gradient[axis] += mean * offset;
                variance_gradient[axis] += variance * offset;
            }
        }
        for (axis, _) in is_choice.iter().enumerate().filter(|(_, is_choice)| **is_choice) {
            mean_gradient[axis] = 0.0;
            variance_gradient[axis] = 0.0;
        }
        Prediction {
            mean: dot(&covariances, &self.weights),
            variance: (amplitude - dot(&covariances, &solved)).max(1e-12),
            mean_gradient,
            variance_gradient,
        }
    }
}
