//! Local minimisation of a smooth function within bounds, using BFGS.

use crate::matrix::{Matrix, dot};

/// A point with the function's value and gradient there.
#[derive(Debug, Clone)]
pub(crate) struct Evaluation {
    pub(crate) at: Vec<f64>,
    pub(crate) value: f64,
    pub(crate) gradient: Vec<f64>,
}

/// Minimises `function` from `start` until the gradient's norm is at most `tolerance`, or for at
/// most `steps` steps.
pub(crate) fn minimize(
    function: impl Fn(&[f64]) -> (f64, Vec<f64>),
    start: Vec<f64>,
    [low, high]: [f64; 2],
    tolerance: f64,
    steps: usize,
) -> Evaluation {
    let evaluate = |at: Vec<f64>| {
        let (value, gradient) = function(&at);
        Evaluation { at, value, gradient }
    };
    let scaled_identity = |scale: f64| {
        Matrix::new(start.len(), |row, column| if row == column { scale } else { 0.0 })
    };
    let mut current = evaluate(start.clone());

    // The current estimate of the inverse Hessian.
    let mut inverse = None;
    let mut has_curvature = false;
    for _ in 0..steps {
        // A coordinate whose gradient pushes it against a bound stays fixed.
        let is_free = |(at, gradient): (&f64, &f64)| {
            !(*at <= low && *gradient > 0.0 || *at >= high && *gradient < 0.0)
        };
        let is_free: Vec<bool> = current.at.iter().zip(&current.gradient).map(is_free).collect();
        let only_free = |vector: &[f64]| -> Vec<f64> {
            vector
                .iter()
                .zip(&is_free)
                .map(|(part, free)| if *free { *part } else { 0.0 })
                .collect()
        };

        let gradient = only_free(&current.gradient);
        let gradient_norm = dot(&gradient, &gradient).sqrt();
        if gradient_norm.is_nan() || gradient_norm <= tolerance {
            break;
        }

        // A first step of length 0.1 makes progress without overshooting.
        let estimate = inverse.get_or_insert_with(|| scaled_identity(0.1 / gradient_norm));
        let mut step = only_free(&estimate.times(&gradient));
        if dot(&step, &gradient) <= 0.0 {
            inverse = None;
            has_curvature = false;
            step = gradient.iter().map(|part| part * 0.1 / gradient_norm).collect();
        }

        let mut length = 1.0;
        let next = loop {
            let moved = current.at.iter().zip(&step);
            let next =
                evaluate(moved.map(|(at, step)| (at - length * step).clamp(low, high)).collect());
            let expected_decrease: f64 = current
                .at
                .iter()
                .zip(&next.at)
                .zip(&gradient)
                .map(|((a, b), gradient)| (a - b) * gradient)
                .sum();
            if next.value <= current.value - 1e-4 * expected_decrease && next.value.is_finite() {
                break Some(next);
            }

            length *= 0.3;
            if length < 1e-8 {
                break None;
            }
        };

        let Some(next) = next else { break };
        let difference =
            |a: &[f64], b: &[f64]| a.iter().zip(b).map(|(a, b)| a - b).collect::<Vec<_>>();
        let [moved, gradient_change] =
            [difference(&next.at, &current.at), difference(&next.gradient, &current.gradient)];
        let has_converged = current.value - next.value < 1e-7 * (1.0 + current.value.abs());
        current = next;
        if has_converged {
            break;
        }

        let curvature = dot(&moved, &gradient_change);
        if curvature > 1e-12 {
            let estimate = match inverse.take() {
                Some(estimate) if has_curvature => estimate,
                _ => scaled_identity(curvature / dot(&gradient_change, &gradient_change)),
            };
            has_curvature = true;
            let product = estimate.times(&gradient_change);
            let factor = (1.0 + dot(&gradient_change, &product) / curvature) / curvature;
            inverse = Some(Matrix::new(moved.len(), |row, column| {
                estimate[row][column] + factor * moved[row] * moved[column]
                    - (product[row] * moved[column] + moved[row] * product[column]) / curvature
            }));
        }
    }

    current
}
