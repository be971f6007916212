//! Random numbers from a seed. The functions of `libm` give the same bits on every machine.

use std::f64::consts::TAU;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

/// A source of random numbers.
pub(crate) struct SeededRng(Xoshiro256PlusPlus);

impl SeededRng {
    /// Creates one of a seed's independent streams.
    pub(crate) fn new(seed: u64, stream: u64) -> Self {
        let mixed = seed.rotate_left(32) ^ stream.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self(Xoshiro256PlusPlus::seed_from_u64(mixed))
    }

    /// Returns a uniform sample from `[0, 1)`.
    pub(crate) fn unit(&mut self) -> f64 {
        self.0.random()
    }

    /// Returns a uniform sample from `0..end`, which must not be empty.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0.random_range(0..end)
    }

    /// Returns a uniform sample from `0..end`, which must not be empty.
    pub(crate) fn below_u64(&mut self, end: u64) -> u64 {
        self.0.random_range(0..end)
    }

    /// Returns a sample from the standard normal distribution.
    pub(crate) fn normal(&mut self) -> f64 {
        let radius = (-2.0 * libm::log(1.0 - self.unit())).sqrt();
        radius * libm::cos(TAU * self.unit())
    }

    /// Returns a sample from a normal distribution truncated to `[0, 1]`. This uses rejection, so
    /// at least a third of the mass must lie in that range.
    pub(crate) fn normal_in_unit(&mut self, mean: f64, deviation: f64) -> f64 {
        loop {
            let at = mean + deviation * self.normal();
            if (0.0..=1.0).contains(&at) {
                return at;
            }
        }
    }
}
