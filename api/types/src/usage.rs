//! How much of the cluster a job or a user uses.

use std::f64::consts::LN_2;

use serde::{Deserialize, Serialize};

use crate::resources::{MIG_PREFIX, ResourceName, Resources};
use crate::time::{Millis, Timestamp};

/// The number of CPU cores that count as one GPU in the recent usage of a job without GPUs.
const CORES_PER_GPU: u64 = 64;

/// The number of compute slices into which MIG divides a GPU.
const MIG_SLICES: u64 = 7;

/// The GPUs and CPU cores that something holds, in thousandths.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct UsageRate {
    pub milli_gpus: u64,
    pub milli_cpus: u64,
}

impl UsageRate {
    /// The rate of a request plus `gpu_share` thousandths of a shared GPU. A MIG slice counts as
    /// its part of a GPU.
    pub fn of(request: &Resources, gpu_share: u16) -> Self {
        let mut rate = Self { milli_gpus: gpu_share.into(), milli_cpus: 0 };
        for (name, amount) in request.iter() {
            if name.0 == "cpu" {
                rate.milli_cpus = amount;
            }
            let milli_gpus = amount.saturating_mul(milli_gpus_per_device(name));
            rate.milli_gpus = rate.milli_gpus.saturating_add(milli_gpus);
        }
        rate
    }

    /// The sum of two rates; saturates.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            milli_gpus: self.milli_gpus.saturating_add(other.milli_gpus),
            milli_cpus: self.milli_cpus.saturating_add(other.milli_cpus),
        }
    }

    /// The thousandths of a GPU that this rate counts as in [`RecentUsage`]. Without GPUs it counts
    /// for its cores, and for at least one, so that users of a cluster without GPUs take turns as
    /// well.
    pub fn weight(self) -> u64 {
        match self.milli_gpus {
            0 => self.milli_cpus.max(1000) / CORES_PER_GPU,
            milli_gpus => milli_gpus,
        }
    }
}

fn milli_gpus_per_device(name: &ResourceName) -> u64 {
    if name.0.ends_with("/gpu") {
        return 1000;
    }
    let profile = name.0.strip_prefix(MIG_PREFIX);
    let slices = profile.and_then(|profile| profile.split_once('g')?.0.parse::<u64>().ok());
    slices.map_or(0, |slices| slices.min(MIG_SLICES) * 1000 / MIG_SLICES)
}

/// A user's past usage, which loses half of its weight every [`Self::HALF_LIFE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RecentUsage {
    /// The weighted GPU time in milliseconds, as of `at`.
    pub gpu_millis: u64,
    pub at: Timestamp,
}

impl RecentUsage {
    /// Seven days.
    pub const HALF_LIFE: Millis = Millis(7 * 24 * 3600 * 1000);

    /// The weighted GPU time in milliseconds, as of `now`.
    pub fn at(self, now: Timestamp) -> u64 {
        (self.gpu_millis as f64 * remaining_after(now.since(self.at))).round() as u64
    }

    /// Adds the use of `weight` thousandths of a GPU ([`UsageRate::weight`]) from `start` to `end`.
    pub fn add(&mut self, weight: u64, start: Timestamp, end: Timestamp) {
        let now = self.at.max(end);
        let span = remaining_after(now.since(end)) - remaining_after(now.since(start));
        let added = weight as f64 / 1000.0 * span * Self::HALF_LIFE.0 as f64 / LN_2;
        *self = Self { gpu_millis: self.at(now).saturating_add(added.round() as u64), at: now };
    }
}

/// The part of its weight that usage keeps after `age`.
fn remaining_after(age: Millis) -> f64 {
    (-(age.0 as f64) / RecentUsage::HALF_LIFE.0 as f64).exp2()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_and_mig_slices_count_as_parts_of_a_gpu() {
        let gpus = |request: Resources, share| UsageRate::of(&request, share).milli_gpus;
        assert_eq!(gpus(Resources::new().with("nvidia.com/gpu", 8), 0), 8000);
        assert_eq!(gpus(Resources::new().with("amd.com/gpu", 1), 0), 1000);
        assert_eq!(gpus(Resources::new().with("nvidia.com/mig-3g.40gb", 2), 0), 856);
        assert_eq!(gpus(Resources::new().with("example.com/dongle", 2), 250), 250);
    }

    #[test]
    fn a_job_without_gpus_counts_for_its_cores() {
        let weight =
            |millicores| UsageRate::of(&Resources::new().with("cpu", millicores), 0).weight();
        assert_eq!([0, 1000, 64_000].map(weight), [15, 15, 1000]);
    }

    #[test]
    fn recent_usage_halves_every_week_however_it_was_added() {
        let start = Timestamp(0);
        let middle = Timestamp(40_000);
        let end = Timestamp(60_000);
        let mut whole = RecentUsage::default();
        let mut parts = RecentUsage::default();
        whole.add(2000, start, end);
        parts.add(2000, middle, end);
        parts.add(2000, start, middle);
        assert!(whole.at(end).abs_diff(120_000) < 10, "{whole:?}");
        assert!(whole.at(end).abs_diff(parts.at(end)) <= 1, "{whole:?} {parts:?}");
        assert!(whole.at(end.plus(RecentUsage::HALF_LIFE)).abs_diff(60_000) < 10);
    }
}
