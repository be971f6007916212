//! The version of CUDA that a node's driver supports, and the one that a gang needs.
//!
//! A driver runs every program for its own major version of CUDA, and for older ones.

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// The newest version of CUDA that a driver supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("{major}.{minor}")]
pub struct CudaVersion {
    pub major: u32,
    pub minor: u32,
}

impl CudaVersion {
    /// The node label with the whole version. NVIDIA's GPU feature discovery has the same labels.
    pub const LABEL: &str = "nvidia.com/cuda.runtime-version.full";
    pub const MAJOR_LABEL: &str = "nvidia.com/cuda.runtime-version.major";
    pub const MINOR_LABEL: &str = "nvidia.com/cuda.runtime-version.minor";

    /// Returns the labels with which a node publishes it.
    pub fn labels(self) -> [(String, String); 3] {
        [
            (Self::LABEL.to_owned(), self.to_string()),
            (Self::MAJOR_LABEL.to_owned(), self.major.to_string()),
            (Self::MINOR_LABEL.to_owned(), self.minor.to_string()),
        ]
    }
}

/// The major version of CUDA that the replicas with GPUs of a gang were built for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CudaNeed {
    /// A node with an older driver can install other packages, so it is the last resort.
    Preferred(u32),
    /// A node with an older driver has refused to start the program.
    Required(u32),
}

impl CudaNeed {
    pub fn major(self) -> u32 {
        match self {
            Self::Preferred(major) | Self::Required(major) => major,
        }
    }

    /// Whether a node with this value of [`CudaVersion::MAJOR_LABEL`] is known to be too old.
    pub fn exceeds(self, label: Option<&String>) -> bool {
        label.and_then(|value| value.parse::<u32>().ok()).is_some_and(|major| major < self.major())
    }
}
