//! The operations on square matrices that the models need.

use std::ops::{Index, IndexMut};

/// A square matrix in row-major order.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Matrix {
    len: usize,
    cells: Vec<f64>,
}

impl Index<usize> for Matrix {
    type Output = [f64];

    fn index(&self, row: usize) -> &[f64] {
        &self.cells[row * self.len..][..self.len]
    }
}

impl IndexMut<usize> for Matrix {
    fn index_mut(&mut self, row: usize) -> &mut [f64] {
        &mut self.cells[row * self.len..][..self.len]
    }
}

pub(crate) fn dot(a: &[f64], b: &[f64]) -> f64 {
    // Use eight accumulators, which the processor can add in parallel. The order of additions is
    // the same on every machine.
    let mut sums = [0.0; 8];
    let (a, rest_of_a) = a.as_chunks::<8>();
    let (b, rest_of_b) = b.as_chunks::<8>();
    let rest: f64 = rest_of_a.iter().zip(rest_of_b).map(|(a, b)| a * b).sum();
    for (a, b) in a.iter().zip(b) {
        for (sum, (a, b)) in sums.iter_mut().zip(a.iter().zip(b)) {
            *sum += a * b;
        }
    }
    sums.iter().sum::<f64>() + rest
}

impl Matrix {
    pub(crate) fn new(len: usize, cell: impl Fn(usize, usize) -> f64) -> Self {
        let cells = (0..len * len).map(|index| cell(index / len, index % len)).collect();
        Self { len, cells }
    }

    pub(crate) fn times(&self, vector: &[f64]) -> Vec<f64> {
        (0..self.len).map(|row| dot(&self[row], vector)).collect()
    }

    /// Returns the eigenvalues of a symmetric matrix and its eigenvectors as columns, using Jacobi
    /// rotations.
    pub(crate) fn eigen(&self) -> (Vec<f64>, Self) {
        let mut matrix = self.clone();
        let mut vectors = Self::new(self.len, |row, column| f64::from(u8::from(row == column)));
        let pairs = || (0..self.len).flat_map(|row| (0..row).map(move |column| (column, row)));
        for _ in 0..50 {
            let off: f64 = pairs().map(|(p, q)| matrix[p][q] * matrix[p][q]).sum();
            let on: f64 = (0..self.len).map(|row| matrix[row][row] * matrix[row][row]).sum();
            if off <= 1e-24 * on {
                break;
            }
            for (p, q) in pairs() {
                if matrix[p][q] != 0.0 {
                    let [cosine, sine] = matrix.rotation(p, q);
                    for k in 0..self.len {
                        matrix[k].rotate(p, q, cosine, sine);
                        vectors[k].rotate(p, q, cosine, sine);
                    }
                    for k in 0..self.len {
                        let [a, b] = [matrix[p][k], matrix[q][k]];
                        matrix[p][k] = cosine * a - sine * b;
                        matrix[q][k] = sine * a + cosine * b;
                    }
                }
            }
        }
        ((0..self.len).map(|row| matrix[row][row]).collect(), vectors)
    }

    /// Returns the cosine and sine of the rotation that zeroes the cell `(p, q)`.
    fn rotation(&self, p: usize, q: usize) -> [f64; 2] {
        let theta = (self[q][q] - self[p][p]) / (2.0 * self[p][q]);
        let tangent = theta.signum() / (theta.abs() + (theta * theta + 1.0).sqrt());
        let cosine = 1.0 / (tangent * tangent + 1.0).sqrt();
        [cosine, tangent * cosine]
    }

    /// Returns the lower triangular Cholesky factor, if the matrix is positive definite.
    pub(crate) fn cholesky(mut self) -> Option<Self> {
        for row in 0..self.len {
            let (above, own) = self.cells.split_at_mut(row * self.len);
            let own = &mut own[..self.len];
            for column in 0..row {
                let other = &above[column * self.len..][..=column];
                let rest = own[column] - dot(&own[..column], &other[..column]);
                own[column] = rest / other[column];
            }
            let rest = own[row] - dot(&own[..row], &own[..row]);
            if rest.is_nan() || rest <= 0.0 {
                return None;
            }
            own[row] = rest.sqrt();
            own[row + 1..].fill(0.0);
        }
        Some(self)
    }

    /// Solves `L x = vector`, where `L` is this lower triangular matrix.
    pub(crate) fn solve_lower(&self, vector: &[f64]) -> Vec<f64> {
        let mut solved: Vec<f64> = Vec::with_capacity(self.len);
        for (row, value) in vector.iter().enumerate() {
            solved.push((value - dot(&self[row][..row], &solved)) / self[row][row]);
        }
        solved
    }

    /// Solves `Lᵀ x = vector`, where `L` is this lower triangular matrix.
    pub(crate) fn solve_transposed(&self, vector: &[f64]) -> Vec<f64> {
        let mut solved = vector.to_vec();
        for row in (0..self.len).rev() {
            solved[row] /= self[row][row];
            let value = solved[row];
            let cells = self[row][..row].iter();
            solved.iter_mut().zip(cells).for_each(|(rest, cell)| *rest -= value * cell);
        }
        solved
    }

    /// Returns the inverse of `L Lᵀ`, where `L` is this lower triangular matrix.
    pub(crate) fn cholesky_inverse(&self) -> Self {
        // The inverse of the triangle, row by row.
        let mut triangle = Self::new(self.len, |_, _| 0.0);
        for row in 0..self.len {
            let (above, own) = triangle.cells.split_at_mut(row * self.len);
            let own = &mut own[..=row];
            for column in 0..row {
                let other = &above[column * self.len..][..=column];
                add(own, -self[row][column], other);
            }
            own[row] = 1.0;
            for cell in own.iter_mut() {
                *cell /= self[row][row];
            }
        }
        let mut inverse = Self::new(self.len, |_, _| 0.0);
        for row in 0..self.len {
            let other = &triangle[row][..=row];
            for column in 0..=row {
                add(&mut inverse[column][..=column], other[column], other);
            }
        }
        for row in 0..self.len {
            for column in 0..row {
                inverse[column][row] = inverse[row][column];
            }
        }
        inverse
    }
}

/// Adds `factor * vector` to `to`, up to the length of the shorter one.
pub(crate) fn add(to: &mut [f64], factor: f64, vector: &[f64]) {
    to.iter_mut().zip(vector).for_each(|(to, part)| *to += factor * part);
}

trait Rotate {
    fn rotate(&mut self, p: usize, q: usize, cosine: f64, sine: f64);
}

impl Rotate for [f64] {
    fn rotate(&mut self, p: usize, q: usize, cosine: f64, sine: f64) {
        let [a, b] = [self[p], self[q]];
        self[p] = cosine * a - sine * b;
        self[q] = sine * a + cosine * b;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_matrix_is_made_of_what_it_was_taken_apart_into() {
        let matrix = Matrix::new(12, |row, column| {
            1.0 / (1 + row.abs_diff(column)) as f64 + f64::from(u8::from(row == column))
        });
        let close = |a: f64, b: f64| (a - b).abs() < 1e-9;
        let (values, vectors) = matrix.eigen();
        let vector: Vec<f64> = (0..12).map(f64::from).collect();
        let factor = matrix.clone().cholesky().unwrap();
        let solved = factor.solve_transposed(&factor.solve_lower(&vector));
        let inverse = factor.cholesky_inverse();
        for row in 0..12 {
            assert!(close(inverse.times(&vector)[row], solved[row]));
            assert!(close(matrix.times(&solved)[row], vector[row]));
            for column in 0..12 {
                let scaled: f64 =
                    (0..12).map(|k| vectors[row][k] * values[k] * vectors[column][k]).sum();
                assert!(close(scaled, matrix[row][column]));
                assert!(close(dot(&factor[row], &factor[column]), matrix[row][column]));
            }
        }
        assert_eq!(Matrix::new(2, |_, _| 1.0).cholesky(), None);
    }
}
