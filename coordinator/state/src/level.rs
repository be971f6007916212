//! What every member can read.
//!
//! A record that an older version cannot read, or reads without some of its fields, is written only once every member runs a
//! version that reads it whole. Until then what needs it is refused.

use muster_model::{GangSpec, Reason};
use serde::{Deserialize, Serialize};

/// The records that every member can read. Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(u32);

impl Level {
    /// Those of version 0.1.
    pub(crate) const FIRST: Self = Self(0);
    /// Finalizers of jobs; status and events of resources; checkpoints, timelines and preflights. Since 0.2.
    pub(crate) const RESOURCES: Self = Self(1);

    /// What a member of a version reads. One that is newer than this one reads at least as much.
    pub(crate) fn of_version(version: &str) -> Self {
        let mut numbers = version.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
        let (major, minor) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
        if (major, minor) >= (0, 2) { Self::RESOURCES } else { Self::FIRST }
    }

    /// Whether it is that of records without this field.
    pub(crate) fn is_first(&self) -> bool {
        *self == Self::FIRST
    }

    /// A gang as the oldest member would run it, which took the same manifests.
    ///
    /// `securityContext` stays, although 0.1 passes over it: without it the job would have more rights for good.
    pub(crate) fn readable(self, mut gang: GangSpec) -> GangSpec {
        if self < Self::RESOURCES {
            for pod in gang.roles.iter_mut().map(|role| &mut role.pod) {
                for container in pod.init_containers.iter_mut().chain(&mut pod.containers) {
                    container.message_path = None;
                }
            }
            gang.at_a_time = None;
            gang.elastic = None;
        }
        gang
    }

    /// Refuses what needs records of another level.
    pub(crate) fn require(self, needed: Self) -> Result<(), Reason> {
        if self >= needed { Ok(()) } else { Err(Reason::MembersTooOld { needed: "0.2".into() }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_says_what_its_program_reads() {
        for (version, level) in [
            ("0.1.0", Level::FIRST),
            ("", Level::FIRST),
            ("0.2.0", Level::RESOURCES),
            ("0.2.0-rc1", Level::RESOURCES),
            ("1.0.0", Level::RESOURCES),
        ] {
            assert_eq!(Level::of_version(version), level, "{version}");
        }
    }
}
