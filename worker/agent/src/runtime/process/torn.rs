//! Handles the records of a replica that a power cut has left empty or incomplete.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use muster_shim::record;
use serde::de::{DeserializeOwned, IgnoredAny};
use tracing::warn;

use super::shared::Shared;

/// The content of a record's file.
pub(super) enum Record<T> {
    Missing,
    /// It is not JSON, so no version of Muster has written it like this.
    Torn,
    Whole(T),
}

/// Reads a record. JSON that is not a `T` is an error, because another version may have written it.
pub(super) fn read<T: DeserializeOwned>(directory: &Path, name: &str) -> io::Result<Record<T>> {
    match record::read(directory, name) {
        Ok(Some(value)) => Ok(Record::Whole(value)),
        Ok(None) => Ok(Record::Missing),
        Err(error) => match record::read::<IgnoredAny>(directory, name) {
            Err(syntax) if syntax.kind() == io::ErrorKind::InvalidData => Ok(Record::Torn),
            _ => Err(error),
        },
    }
}

/// Whether a process of the replica in `directory` may exist. Its marker is lost with its launch
/// record, so this goes by its control groups, the arguments of its shim and monitors, and the
/// variables of its programs.
pub(super) fn has_processes(shared: &Shared, directory: &Path) -> io::Result<bool> {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    for cgroups in shared.cgroups.accounts().iter().chain([&shared.cgroups]) {
        if !cgroups.named(&name).is_empty() {
            return Ok(true);
        }
    }

    let is_own_path = |argument: &[u8]| argument.starts_with(directory.as_os_str().as_bytes());
    let is_own_job = |variable: &[u8]| {
        let uid = variable.strip_prefix(b"MUSTER_JOB_UID=").unwrap_or_default();
        !uid.is_empty() && name.as_bytes().starts_with(uid)
    };
    for process in fs::read_dir("/proc")?.flatten() {
        // Only the files of other users' processes, and of those that have exited, are unreadable.
        let arguments = fs::read(process.path().join("cmdline")).unwrap_or_default();
        let variables = fs::read(process.path().join("environ")).unwrap_or_default();
        if arguments.split(|byte| *byte == 0).any(is_own_path)
            || variables.split(|byte| *byte == 0).any(is_own_job)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Moves the directory of a replica that has no processes to the orphaned files.
pub(super) fn set_aside(shared: &Shared, directory: &Path) -> io::Result<()> {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let folder = muster_files::orphans::create_folder(&shared.data, &name)?;
    fs::rename(directory, folder.join("replica"))?;
    warn!(
        path = %folder.display(),
        "a replica has a damaged record and no processes; its directory was set aside"
    );
    Ok(())
}
