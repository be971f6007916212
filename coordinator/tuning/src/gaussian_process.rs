//! Regression by a Gaussian process with a Matérn 5/2 kernel, which has one scale for each axis.

use crate::bfgs::minimize;
use crate::matrix::{Matrix, dot};
use crate::space::{Point, Space, Values};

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

impl Kernel {
    /// Returns the kernel with the maximum posterior probability for the values.
    pub(crate) fn fit(space: &Space, points: &[Point], values: &[f64]) -> Self {
        let is_choice =
            space.axes.iter().map(|axis| matches!(axis.values, Values::Choices(_))).collect();
        let len = space.axes.len();
        let initial = Self { scales: vec![1.0; len], is_choice, amplitude: 1.0, noise: 1.0 };
        let negative_log_posterior =
            |logs: &[f64]| initial.with_logs(logs).negative_log_posterior(points, values);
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
        a.iter().zip(b).zip(&self.is_choice).map(|((a, b), is_choice)| match is_choice {
            true => f64::from(u8::from(a != b)),
            false => (a - b) * (a - b),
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
    fn negative_log_posterior(&self, points: &[Point], values: &[f64]) -> (f64, Vec<f64>) {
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
        // The prior favours length scales and an amplitude near 1, and little noise. It discourages
        // ignoring an axis, because a model that does so too early stays at the first good point.
        for (gradient, scale) in scales.iter_mut().zip(&self.scales) {
            value += 1.0 / scale + 0.1 * scale;
            *gradient += 0.1 * scale - 1.0 / scale;
        }
        value += self.amplitude - libm::log(self.amplitude);
        *amplitude += self.amplitude - 1.0;
        value += 30.0 * self.noise - 0.1 * libm::log(self.noise);
        *noise += (30.0 - 0.1 / self.noise) * (self.noise - MIN_NOISE);
        (value, gradient)
    }
}

impl GaussianProcess {
    pub(crate) fn new(kernel: Kernel, points: Vec<Point>, values: &[f64]) -> Option<Self> {
        let matrix = Matrix::new(points.len(), |row, column| match column < row {
            true => kernel.covariance(&points[row], &points[column])[0],
            false => kernel.amplitude + kernel.noise,
        });
        let inverse = matrix.cholesky()?.cholesky_inverse();
        let weights = inverse.times(values);
        Some(Self { kernel, points, inverse, weights })
    }

    pub(crate) fn mean(&self, at: &[f64]) -> f64 {
        let covariances = self.points.iter().map(|point| self.kernel.covariance(at, point)[0]);
        covariances.zip(&self.weights).map(|(covariance, weight)| covariance * weight).sum()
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
