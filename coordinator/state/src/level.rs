//! Feature gates for rolling upgrades.
//!
//! A running cluster may mix this release with the previous one, whose members cannot read new
//! tables and enum variants, and lose new fields. Each such addition therefore belongs to a
//! [`Feature`], and is written only once every member has reached [`Level::CURRENT`].
//!
//! To store something new, add a feature, and guard the write with `Draft::require` (refuses the
//! command) or `Draft::supports` (continues without it). Then list the new fields in the last
//! section of `tests/machine/stored_schema.txt`, which the tests check every write against.
//!
//! After a release, raise [`Release::CURRENT`], delete all features with their guards, and join
//! the two sections of the schema.

use derive_more::Display;
use muster_model::{Reason, Release};
use serde::{Deserialize, Serialize};

use crate::record::Node;

/// The newest format of records that every member can read. Each minor version adds a level, which
/// includes those before it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, Display,
)]
#[serde(transparent)]
// The oldest version that reads the level, as its major and minor number.
#[display("0.{}", self.0 + 1)]
pub struct Level(u32);

impl Level {
    /// The level of this release.
    pub const CURRENT: Self = Self::of(Release::CURRENT);
    /// The level of the previous release, which is the oldest that may take part in a cluster.
    pub const PREVIOUS: Self = Self::of(Release::PREVIOUS);

    const fn of(release: Release) -> Self {
        Self(release.minor.saturating_sub(1))
    }

    /// The level that a daemon of this version reads. A newer version reads at least the current
    /// level.
    pub fn of_version(version: &str) -> Self {
        Self::of(Release::of_version(version).min(Release::CURRENT))
    }

    /// Whether members at this level can read what the feature writes.
    pub fn supports(self, _: Feature) -> bool {
        self >= Self::CURRENT
    }

    /// Checks that a member of this version may take part in a cluster at this level.
    ///
    /// # Errors
    /// The member is older than the previous release, or cannot read the records of this level.
    pub fn admit_member(self, version: &str) -> Result<(), Reason> {
        Release::check_peer("the member", version)
            .map_err(|error| Reason::MemberOutdated { reason: error.to_string() })?;
        if Self::of_version(version) < self {
            let feature = "the data that this cluster has stored".to_owned();
            return Err(Reason::MembersTooOld { needed: self.to_string(), feature });
        }
        Ok(())
    }
}

/// A capability of this release that stores something that members of the previous one cannot
/// read, or that its agents lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
pub enum Feature {
    /// [`GangPhase::Finishing`](muster_model::GangPhase::Finishing).
    #[display("waiting for the last replicas of a job")]
    FinishingGangs,
    /// [`Job::runtime`](crate::Job::runtime).
    #[display("keeping the runtime of a TrainJob")]
    RuntimeCopies,
}

impl Feature {
    /// The reason to refuse a command that needs this feature too early.
    pub fn refusal(self) -> Reason {
        Reason::MembersTooOld { needed: Level::CURRENT.to_string(), feature: self.to_string() }
    }
}

impl Node {
    /// Whether the node's agent is new enough for a feature.
    pub fn supports(&self, feature: Feature) -> bool {
        Level::of_version(&self.version).supports(feature)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_reads_the_level_of_its_release() {
        for level in [Level::PREVIOUS, Level::CURRENT] {
            assert_eq!(Level::of_version(&format!("{level}.0")), level);
            assert_eq!(Level::of_version(&format!("{level}.1-rc1")), level);
        }
        assert_eq!(Level::of_version(""), Level::default());
        assert_eq!(Level::of_version("0.99.0"), Level::CURRENT);
        assert_eq!(Level::of_version("1.0.0"), Level::CURRENT);
    }
}
