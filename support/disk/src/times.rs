//! Modification times on file systems that do not store them as local disks do.

use std::fs::{File, FileTimes};
use std::io;
use std::time::SystemTime;

const NANOSECONDS_PER_SECOND: i64 = 1_000_000_000;

/// Sets the modification time of a file.
pub trait Touch {
    /// Like [`File::set_modified`], and also sets the access time to the present. File systems that
    /// are built on libfuse 2 silently ignore a change of only one of the two.
    ///
    /// # Errors
    /// If the file system refuses.
    fn touch(&self, modified: SystemTime) -> io::Result<()>;
}

impl Touch for File {
    fn touch(&self, modified: SystemTime) -> io::Result<()> {
        self.set_times(FileTimes::new().set_modified(modified).set_accessed(SystemTime::now()))
    }
}

/// Whether a file system may report `stored_ns` for a time that was set to `given_ns`. Some, such
/// as Lustre, keep only whole seconds.
pub fn is_stored_time(stored_ns: i64, given_ns: i64) -> bool {
    stored_ns == given_ns || stored_ns == given_ns - given_ns.rem_euclid(NANOSECONDS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_time_may_only_lack_the_fraction_of_its_second() {
        assert!(is_stored_time(7_000_000_500, 7_000_000_500));
        assert!(is_stored_time(7_000_000_000, 7_000_000_500));
        assert!(!is_stored_time(7_000_000_400, 7_000_000_500));
        assert!(!is_stored_time(7_000_000_000, 8_000_000_500));
    }
}
