//! The releases that may work together in a running cluster.

use derive_more::Display;
use thiserror::Error;

/// A minor version of Muster, such as `0.8`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("{major}.{minor}")]
pub struct Release {
    /// The major version.
    pub major: u32,
    /// The minor version.
    pub minor: u32,
}

impl Release {
    /// This release.
    pub const CURRENT: Self = Self { major: 0, minor: 8 };
    /// The previous release, which is the oldest that this one works with.
    pub const PREVIOUS: Self = Self { minor: Self::CURRENT.minor - 1, ..Self::CURRENT };

    /// Returns the release of a version such as `0.8.1-rc1`. Unreadable numbers count as 0.
    pub fn of_version(version: &str) -> Self {
        let mut numbers = version.split('.').map(|part| part.parse().unwrap_or(0));
        Self { major: numbers.next().unwrap_or(0), minor: numbers.next().unwrap_or(0) }
    }

    /// Checks that this release can work with another `part` of a cluster, such as "the agent".
    ///
    /// # Errors
    /// If that part's version is older than the previous release.
    pub fn check_peer(part: &'static str, version: &str) -> Result<(), OutdatedPeer> {
        if Self::of_version(version) < Self::PREVIOUS {
            return Err(OutdatedPeer { part, version: version.to_owned() });
        }
        Ok(())
    }
}

/// A part of a cluster is older than the previous release.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "{part} has version {version}, and {current} works only with {previous} or newer; stop all \
     daemons of the cluster and start {current} on each, or upgrade all of them to {previous} first",
    current = Release::CURRENT,
    previous = Release::PREVIOUS
)]
pub struct OutdatedPeer {
    part: &'static str,
    version: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_release_is_that_of_the_package() {
        assert_eq!(Release::of_version(env!("CARGO_PKG_VERSION")), Release::CURRENT);
    }

    #[test]
    fn only_peers_before_the_previous_release_are_refused() {
        for version in [&format!("{}.3", Release::PREVIOUS), "0.99.0-rc1", "1.0.0"] {
            assert_eq!(Release::check_peer("the agent", version), Ok(()));
        }
        let older = format!("0.{}.9", Release::PREVIOUS.minor - 1);
        let message = Release::check_peer("the agent", &older).unwrap_err().to_string();
        assert!(message.starts_with(&format!("the agent has version {older},")), "{message}");
    }
}
