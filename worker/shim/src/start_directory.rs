//! Decides when to warn that a replica has started in an empty directory, because its node lacks
//! the one from which the job was submitted.
//!
//! Most manifests never use their working directory. It matters once the program writes into it,
//! since its owner would look for those files elsewhere, and when the program fails.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// An empty directory that replaces the submit directory, with the warning about it.
#[derive(Debug)]
pub(crate) struct SubstituteDirectory {
    path: PathBuf,
    pub(crate) warning: String,
    pub(crate) next_check: Instant,
}

impl SubstituteDirectory {
    pub(crate) fn new(path: PathBuf, warning: String) -> Self {
        Self { path, warning, next_check: Instant::now() + CHECK_INTERVAL }
    }

    /// Returns [`Self::may_have_files`] if a check is due, and false otherwise.
    pub(crate) fn poll(&mut self, now: Instant) -> bool {
        if now < self.next_check {
            return false;
        }
        self.next_check = now + CHECK_INTERVAL;
        self.may_have_files()
    }

    pub(crate) fn may_have_files(&self) -> bool {
        !fs::read_dir(&self.path).is_ok_and(|mut entries| entries.next().is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_found_at_the_next_check() {
        let directory = tempfile::tempdir().unwrap();
        let mut substitute = SubstituteDirectory::new(directory.path().into(), String::new());
        let first_check = substitute.next_check;
        assert!(!substitute.poll(first_check));

        fs::write(directory.path().join("model.pt"), "").unwrap();
        assert!(!substitute.poll(first_check));
        assert!(substitute.poll(substitute.next_check));
    }
}
