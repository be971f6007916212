//! Random choices that can be reproduced.

const DEFAULT_SEED: u64 = 20_261_123;

/// A generator that is seeded by `MUSTER_CHAOS_SEED`.
#[derive(Debug)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Creates the generator, and prints its seed.
    pub fn from_environment() -> Self {
        let given = std::env::var("MUSTER_CHAOS_SEED").ok().and_then(|text| text.parse().ok());
        let seed = given.unwrap_or(DEFAULT_SEED);
        eprintln!("MUSTER_CHAOS_SEED={seed}");
        Self(seed)
    }

    /// Creates a generator with a fixed seed.
    pub fn from_seed(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a number from 0 to `bound - 1`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }
}
