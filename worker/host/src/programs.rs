//! Finds programs as a shell does.

use std::path::{Path, PathBuf};

use muster_agent_core::launch::candidates;
use rustix::fs::{Access, StatVfsMountFlags, access, statvfs};

/// Returns the file that a shell with this `PATH` would run in the current directory.
pub fn find(program: &str, path: &str) -> Option<PathBuf> {
    candidates(program, path, ".").into_iter().map(PathBuf::from).find(|file| is_executable(file))
}

pub fn is_executable(file: &Path) -> bool {
    file.is_file() && access(file, Access::EXEC_OK).is_ok()
}

/// Whether a path is on a file system that is mounted with `noexec`.
pub fn is_on_noexec_mount(path: &Path) -> bool {
    statvfs(path).is_ok_and(|found| found.f_flag.contains(StatVfsMountFlags::NOEXEC))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_run_does_not_hide_a_later_program() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("sh"), "").unwrap();
        let first = folder.path().to_str().unwrap();
        assert_eq!(find("sh", first), None);
        assert_eq!(find("sh", &format!("{first}:/bin")), Some("/bin/sh".into()));
        assert_eq!(find("/bin/sh", first), Some("/bin/sh".into()));
    }
}
