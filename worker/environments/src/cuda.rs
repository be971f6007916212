//! The version of CUDA that packages were built for.
//!
//! A framework's wheel requires the packages with NVIDIA's libraries for its own major version of
//! CUDA. So these show what an environment needs, and excluding them selects older builds of every
//! framework, without a table of its releases.

use std::collections::BTreeMap;

use crate::requirement::normalize_name;
use crate::tested::release;

/// Since CUDA 13, the runtime has this name, and the version of CUDA as its own.
const RUNTIME: &str = "nvidia-cuda-runtime";
/// The names that are followed by the major version of CUDA. XGBoost requires only NCCL.
const PREFIXES: [&str; 3] = ["nvidia-cuda-runtime-cu", "nvidia-cudnn-cu", "nvidia-nccl-cu"];

/// Returns the newest major version of CUDA whose libraries are among these packages.
pub(crate) fn needed_by(packages: &BTreeMap<String, String>) -> Option<u32> {
    let major = |(name, version): (&String, &String)| {
        let name = normalize_name(name);
        if name == RUNTIME {
            return u32::try_from(*release(version).first()?).ok();
        }
        PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)?.parse().ok())
    };
    packages.iter().filter_map(major).max()
}

/// Returns constraints that exclude the libraries of the two major versions after `limit`, which
/// reaches from the oldest driver with such packages to the newest CUDA.
pub(crate) fn constraints(limit: u32) -> String {
    let mut lines = format!("{RUNTIME}<{}\n", limit + 1);
    for major in [limit + 1, limit + 2] {
        lines.extend(PREFIXES.map(|prefix| format!("{prefix}{major}<0\n")));
    }
    lines
}
