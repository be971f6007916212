//! The standard normal distribution.

use std::f64::consts::{FRAC_1_SQRT_2, TAU};

/// The logarithm of the square root of 2π.
pub(crate) const LOG_SQRT_TAU: f64 = 0.918_938_533_204_672_8;

/// Returns the probability density at a point.
pub(crate) fn density(at: f64) -> f64 {
    libm::exp(-0.5 * at * at) / TAU.sqrt()
}

/// Returns the cumulative probability below a point.
pub(crate) fn cdf(at: f64) -> f64 {
    0.5 * libm::erfc(-at * FRAC_1_SQRT_2)
}

/// Returns the probability between two points. It stays accurate in the tails.
pub(crate) fn between(from: f64, to: f64) -> f64 {
    if from > 0.0 { cdf(-from) - cdf(-to) } else { cdf(to) - cdf(from) }
}

/// Returns a quantile of the distribution truncated to `limit` standard deviations on each side.
pub(crate) fn quantile(probability: f64, limit: f64) -> f64 {
    let wanted = cdf(-limit) + probability * between(-limit, limit);
    let mut low = -limit;
    let mut high = limit;
    // Bisect to full precision.
    for _ in 0..60 {
        let middle = 0.5 * (low + high);
        if cdf(middle) < wanted { low = middle } else { high = middle }
    }
    0.5 * (low + high)
}
