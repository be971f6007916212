//! The weights of one neural network layer, trained with Adam (Kingma and Ba 2015).

use crate::rng::SeededRng;

/// A matrix with a row for each input and a column for each output.
pub(crate) struct Weights {
    columns: usize,
    values: Vec<f32>,
    /// The transpose of `values`. Summing rows takes a third of the time of taking dot products
    /// with them.
    transposed: Vec<f32>,
    /// Running means of the gradient and of its square.
    means: Vec<f32>,
    squares: Vec<f32>,
    /// The inputs since the last step, each with the gradient of its output.
    recorded: Vec<(Vec<f32>, Vec<f32>)>,
}

impl Weights {
    pub(crate) fn new(rows: usize, columns: usize, rng: &mut SeededRng) -> Self {
        let len = rows * columns;
        let values: Vec<f32> = (0..len).map(|_| 0.02 * rng.unit() as f32 - 0.01).collect();
        let transposed = (0..len).map(|at| values[at % rows * columns + at / rows]).collect();
        let means = vec![0.0; len];
        let squares = vec![0.0; len];
        Self { columns, values, transposed, means, squares, recorded: Vec::new() }
    }

    pub(crate) fn row(&self, row: usize) -> &[f32] {
        &self.values[row * self.columns..][..self.columns]
    }

    /// Returns the layer's output for an input.
    pub(crate) fn output(&self, input: &[f32]) -> Vec<f32> {
        sum(self.columns, input.iter().copied().zip(self.values.chunks_exact(self.columns)))
    }

    /// Records the gradient of an output for the next step.
    pub(crate) fn record_gradient(&mut self, input: &[f32], gradient: Vec<f32>) {
        self.recorded.push((input.to_vec(), gradient));
    }

    /// Records the gradient of an output and returns the gradient of the input.
    pub(crate) fn backward(&mut self, input: &[f32], gradient: Vec<f32>) -> Vec<f32> {
        let rows = input.len();
        let parts = gradient.iter().copied().zip(self.transposed.chunks_exact(rows));
        let input_gradient = sum(rows, parts);
        self.record_gradient(input, gradient);
        input_gradient
    }

    /// Performs one Adam step with the recorded gradients.
    pub(crate) fn step(&mut self, learning_rate: f32) {
        let rows = self.values.len() / self.columns;
        let recorded = std::mem::take(&mut self.recorded);
        for row in 0..rows {
            let gradient = sum(
                self.columns,
                recorded.iter().map(|(input, output_gradient)| (input[row], &**output_gradient)),
            );
            let cells = row * self.columns..(row + 1) * self.columns;
            let values = &mut self.values[cells.clone()];
            let running = self.means[cells.clone()].iter_mut().zip(&mut self.squares[cells]);
            for ((value, (mean, square)), gradient) in values.iter_mut().zip(running).zip(gradient)
            {
                *mean += 0.1 * (gradient - *mean);
                *square += 0.001 * (gradient * gradient - *square);
                *value -= learning_rate * *mean / (square.sqrt() + 1e-8);
            }
            for (value, column) in values.iter().zip(self.transposed.chunks_exact_mut(rows)) {
                column[row] = *value;
            }
        }
    }
}

/// Returns a weighted sum of vectors.
fn sum<'a>(len: usize, mut parts: impl Iterator<Item = (f32, &'a [f32])>) -> Vec<f32> {
    let mut sum = vec![0.0; len];
    // Process four vectors at once, so that the sum is read and written less often.
    while let Some((a, first)) = parts.next() {
        let mut next = || parts.next().unwrap_or((0.0, first));
        let (b, second) = next();
        let (c, third) = next();
        let (d, fourth) = next();
        let vectors = first.iter().zip(second).zip(third).zip(fourth);
        for (sum, (((w, x), y), z)) in sum.iter_mut().zip(vectors) {
            *sum += a * w + b * x + (c * y + d * z);
        }
    }
    sum
}

/// Adds a multiple of a vector.
pub(crate) fn add(to: &mut [f32], factor: f32, vector: &[f32]) {
    to.iter_mut().zip(vector).for_each(|(to, value)| *to += factor * value);
}
