//! Varies a trace slightly, to tell the effect of a policy from chance.
//!
//! On a busy cluster, a job that ends a minute later can change the waits of a whole week.

use muster_model::Millis;

use super::TraceJob;

/// The largest change of a duration, in millionths.
const MAX_CHANGE: u64 = 10_000;
const MILLION: u64 = 1_000_000;

/// The trace with each duration changed by up to 1 %. The result depends only on the arguments, and
/// the seed 0 changes nothing.
pub fn perturbed(trace: &[TraceJob], seed: u32) -> Vec<TraceJob> {
    let mut trace = trace.to_vec();
    if seed == 0 {
        return trace;
    }
    for (index, job) in (0..).zip(&mut trace) {
        let random = mix(u64::from(seed) << 32 | index);
        let factor = MILLION - MAX_CHANGE + random % (2 * MAX_CHANGE + 1);
        let duration = u128::from(job.duration.0) * u128::from(factor) / u128::from(MILLION);
        job.duration = Millis(duration.try_into().unwrap_or(u64::MAX));
    }
    trace
}

/// The output function of the generator SplitMix64.
fn mix(mut value: u64) -> u64 {
    value = (value ^ value >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ value >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ value >> 31
}
