//! Tells whether the disk that holds the tests' clusters is full.

use std::path::Path;

/// A node leaves the last 2 GiB of its disk unused. The rest is for what a test creates.
const MIN_FREE_MEBIBYTES: u64 = 3 * 1024;

/// Fails if the disk of the temporary directory is nearly full. Every test with a cluster would
/// then fail, but only after its timeout.
pub(super) fn check_free_space() -> Result<(), String> {
    let directory = std::env::temp_dir();
    let free = free_mebibytes(&directory)?;
    if free >= MIN_FREE_MEBIBYTES {
        return Ok(());
    }
    Err(format!(
        "the remaining tests were not run, because the disk of {} has only {free} MiB free; \
         free some space, or set TMPDIR to a folder on another disk",
        directory.display()
    ))
}

fn free_mebibytes(directory: &Path) -> Result<u64, String> {
    let output = crate::command("df").args(["-P", "-k"]).arg(directory).output();
    let output = output.map_err(|error| format!("df cannot be run: {error}"))?;

    // POSIX specifies a header, and then the name, size, used and available space.
    let table = String::from_utf8_lossy(&output.stdout);
    let available = table.lines().nth(1).and_then(|line| line.split_whitespace().nth(3));
    match available.map(str::parse::<u64>) {
        Some(Ok(kibibytes)) => Ok(kibibytes / 1024),
        _ => Err(format!("df does not report the free space of {}", directory.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_space_is_read_and_a_missing_directory_is_an_error() {
        assert_eq!(free_mebibytes(Path::new("/proc")), Ok(0));
        assert!(free_mebibytes(&crate::root()).unwrap() > 0);
        assert!(free_mebibytes(Path::new("/no/such/directory")).is_err());
    }
}
