//! The Sobol sequence: low-discrepancy points that cover the space evenly.

use crate::history::History;
use crate::rng::SeededRng;
use crate::sampling::Propose;
use crate::space::{Point, Space};

/// The sequence for one seed. `next` starts at the number of trials so far.
pub(crate) struct Sequence<'a> {
    pub(crate) space: &'a Space,
    pub(crate) seed: u64,
    pub(crate) next: u64,
}

impl Propose for Sequence<'_> {
    fn propose(&mut self, _: &History, _: &mut SeededRng) -> Point {
        // The generator provides 2^16 points of 256 dimensions per seed, so vary the seed to get
        // more.
        let [index, round] = [self.next % (1 << 16), self.next >> 16];
        self.next += 1;
        let share = |(axis, dimension): (&crate::space::Axis, u32)| {
            let seed = self.seed ^ (self.seed >> 32) ^ (round << 8) ^ u64::from(dimension >> 8);
            let share = sobol_burley::sample(index as u32, dimension & 0xff, seed as u32);
            axis.values.quantile(f64::from(share))
        };
        self.space.axes.iter().zip(0..).map(share).collect()
    }
}
