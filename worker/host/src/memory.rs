//! The memory of processes that no control group counts.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::processes::ProcessTree;

const MAX_SAMPLE_AGE: Duration = Duration::from_secs(120);

/// Sums proportional set sizes (PSS), in which a shared page counts once.
///
/// The kernel walks every resident page for that, and delays the process's `mmap` calls meanwhile.
/// So a result is reused for one second per resident GiB.
#[derive(Debug, Clone, Default)]
pub struct MemorySampler {
    samples: Arc<Mutex<BTreeMap<i32, Sample>>>,
}

#[derive(Debug)]
struct Sample {
    bytes: u64,
    expires: Instant,
}

impl MemorySampler {
    /// Returns the bytes that the tree of the process `ancestor` uses, without mapped files.
    pub fn measure(&self, ancestor: i32, tree: &ProcessTree) -> u64 {
        let resident: u64 = tree.resident.values().sum();
        if let Some(sample) = self.fresh_samples().get(&ancestor) {
            return sample.bytes.min(resident);
        }

        let bytes = tree.resident.iter().map(|(pid, bytes)| share_of(*pid, *bytes)).sum();
        let expires = Instant::now() + Duration::from_secs(resident >> 30).min(MAX_SAMPLE_AGE);
        self.fresh_samples().insert(ancestor, Sample { bytes, expires });
        bytes
    }

    fn fresh_samples(&self) -> MutexGuard<'_, BTreeMap<i32, Sample>> {
        let mut samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        samples.retain(|_, sample| sample.expires > now);
        samples
    }
}

/// A process whose PSS cannot be read counts with all its `resident` bytes, unless it has ended.
fn share_of(pid: i32, resident: u64) -> u64 {
    match fs::read_to_string(format!("/proc/{pid}/smaps_rollup")) {
        Ok(text) => parse_rollup(&text).unwrap_or(resident),
        Err(_) if fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| !line.is_empty()) => {
            resident
        }
        Err(_) => 0,
    }
}

fn parse_rollup(text: &str) -> Option<u64> {
    let files = counter(text, "Pss_File:").unwrap_or(0);
    Some(counter(text, "Pss:")?.saturating_sub(files) * 1024)
}

/// Returns the number in the line whose first word is `name`.
pub(super) fn counter(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    rest.split_ascii_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mapped_files_do_not_count() {
        assert_eq!(parse_rollup("Rss:  90 kB\nPss:  30 kB\nPss_File:  10 kB\n"), Some(20 << 10));
        assert_eq!(parse_rollup(""), None);
    }

    #[test]
    fn only_the_samples_of_large_trees_are_reused() {
        let tree =
            |pid, bytes| ProcessTree { resident: [(pid, bytes)].into(), cpu: Duration::ZERO };
        let own = std::process::id().cast_signed();
        for (resident, is_reused) in [(1 << 20, false), (1 << 40, true)] {
            let sampler = MemorySampler::default();
            assert!(sampler.measure(own, &tree(own, resident)) > 0);
            assert_eq!(sampler.measure(own, &tree(-1, resident)) > 0, is_reused);
        }
    }
}
