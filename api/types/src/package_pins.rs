//! The versions of packages that all replicas of a job share.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The pins of a job's environments, by a hash of their requirements.
pub type PackagePins = BTreeMap<String, PackagePin>;

/// What one environment holds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PackagePin {
    /// The 11 of Python 3.11.
    pub python_minor: u32,
    /// By normalized name, and without labels of builds such as `+cpu`.
    pub versions: BTreeMap<String, String>,
    /// The major version of CUDA whose libraries it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cuda: Option<u32>,
    /// In a report: the node knew the job's pin, so it cannot come closer to it.
    pub is_final: bool,
}

impl PackagePin {
    /// Returns the packages that both have in different versions: the name, this version and the
    /// other. Some packages are needed only on some machines, so a missing one does not count.
    pub fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = [&'a str; 3]> {
        self.versions.iter().filter_map(|(name, own)| {
            let theirs = other.versions.get(name).filter(|theirs| *theirs != own)?;
            Some([name.as_str(), own, theirs])
        })
    }

    pub fn agrees_with(&self, other: &Self) -> bool {
        self.differences(other).next().is_none()
    }

    /// Whether it has an older torch, or else an older Python, or else an older CUDA. Its node may
    /// be unable to run the other's versions, while the opposite usually works.
    pub fn is_older_than(&self, other: &Self) -> bool {
        let age = |pin: &Self| {
            let torch = pin.versions.get("torch").map_or("", String::as_str);
            let numbers: Vec<u32> = torch.split('.').map_while(|it| it.parse().ok()).collect();
            (numbers, pin.python_minor, pin.cuda.unwrap_or(u32::MAX))
        };
        age(self) < age(other)
    }
}
