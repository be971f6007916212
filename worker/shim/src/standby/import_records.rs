//! What the Python processes of a replica record about their imports, in a file for each.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use nix::libc::{O_NOFOLLOW, O_NONBLOCK};

use crate::record::TRAINING_DIR;

/// A longer record is ignored.
const MAX_RECORD_BYTES: u64 = 2048;

/// A kind of record.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ImportRecords {
    /// What precedes the import of torch's compiler, from `_muster_hooks/standby/observer.py`. The
    /// shim passes it on to the standby.
    Compiler,
    /// The milliseconds that the imports have taken, from `_muster_hooks/attachments.py`.
    Time,
}

impl ImportRecords {
    /// Returns the folder of these records. `directory` is that of the replica.
    pub(crate) fn folder(self, directory: &Path) -> PathBuf {
        directory.join(TRAINING_DIR).join(match self {
            Self::Compiler => "compiler-imports",
            Self::Time => "import-times",
        })
    }

    /// Returns the records by pid, and removes those of processes that have ended. Without its
    /// record, a process only restarts more slowly.
    pub(crate) fn collect(self, directory: &Path) -> BTreeMap<i32, String> {
        let mut records = BTreeMap::new();
        for entry in fs::read_dir(self.folder(directory)).into_iter().flatten().flatten() {
            let Ok(pid) = entry.file_name().to_string_lossy().parse::<i32>() else { continue };
            if !Path::new(&format!("/proc/{pid}")).exists() {
                let _ = fs::remove_file(entry.path());
            } else if let Ok(record) = read(&entry.path()) {
                records.insert(pid, record);
            }
        }
        records
    }
}

fn read(path: &Path) -> io::Result<String> {
    let file = File::options().read(true).custom_flags(O_NOFOLLOW | O_NONBLOCK).open(path)?;
    if file.metadata()?.len() > MAX_RECORD_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    io::read_to_string(file.take(MAX_RECORD_BYTES))
}
