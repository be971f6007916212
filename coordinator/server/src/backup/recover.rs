//! Rebuilds a cluster that has lost its majority from the data directory of one member.
//!
//! This is a restore of that member's own state. Only `coordinator/` is replaced, so the member
//! keeps its certificate authority, folders, artifacts and audit log.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_disk::Trash;
use muster_driver::{DiskError, StoppedMember, is_member};
use thiserror::Error as ThisError;

use super::{Header, Restored, create_member, old_members};

/// The directory of the member's files.
const CURRENT_DIR: &str = "coordinator";
/// Their replacement, while it is being written.
const NEW_DIR: &str = "coordinator.new";
/// The files that were replaced.
const OLD_DIR: &str = "coordinator.old";
/// The folders that were sent with jobs, which are among the member's files and stay.
const FOLDERS_DIR: &str = "folders";

/// Why a cluster cannot be rebuilt.
#[derive(Debug, ThisError)]
pub enum Error {
    /// The directory has no state.
    #[error(
        "{0} holds no state of a cluster; name the --data-dir of a member, or use `muster restore` \
         with a backup"
    )]
    NoState(PathBuf),
    /// The member could not open the files that this user would create.
    #[error("{0} belongs to the user with uid {1}; run this command as that user")]
    OtherOwner(PathBuf, u32),
    /// The cluster needs no recovery.
    #[error(
        "the cluster has a majority with this member and {0}; start this member again, and \
         replace lost ones with `muster members remove`"
    )]
    MajorityAlive(String),
    /// Other members are running, although too few for a majority.
    #[error("the cluster still has {0}; stop all members first")]
    OthersRunning(String),
    /// The member is running, or its files cannot be read or written.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A file cannot be read, written or moved.
    #[error("{path}: {source}")]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

fn file_error(path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_owned();
    move |source| Error::File { path, source }
}

/// Makes the stopped member in `data` the only member of its cluster. Its previous files are kept
/// in `coordinator.old`. The new epoch exceeds `after_epoch`. The caller must keep the member from
/// starting meanwhile.
///
/// # Errors
/// See [`Error`].
pub async fn recover(data: &Path, after_epoch: u64) -> Result<Restored, Error> {
    finish_interrupted(data).map_err(file_error(data))?;
    let dir = data.join(CURRENT_DIR);
    if let Ok(metadata) = fs::metadata(&dir)
        && metadata.uid() != rustix::process::geteuid().as_raw()
    {
        return Err(Error::OtherOwner(dir, metadata.uid()));
    }
    let member = match StoppedMember::open(&dir)? {
        Some(member) if has_state(&member) => member,
        _ => return Err(Error::NoState(data.to_owned())),
    };
    check_others_are_down(data, &member).await?;

    let new = data.join(NEW_DIR);
    let old = data.join(OLD_DIR);
    let trash = Trash::new(dir.join("trash"));
    trash.discard(&new).map_err(file_error(&new))?;
    trash.discard(&old).map_err(file_error(&old))?;

    // The state is as old as its last change.
    let mut header = Header::new(&member.state, &member.cluster, member.last.term.0);
    header.taken_ms = member.state.meta().now.0;
    let mut state = member.state.clone();
    let id = create_member(&new, &header, &mut state, after_epoch)?;

    // An open log creates segments by their paths, which are about to be those of the new log.
    drop(member);
    fs::rename(&dir, &old).map_err(file_error(&dir))?;
    install_new(data).map_err(file_error(&new))?;
    Ok(Restored::new(header, &state, id, data))
}

/// Returns the directory in which a recovery leaves the member's previous files.
pub(crate) fn replaced_files(data: &Path) -> PathBuf {
    data.join(OLD_DIR)
}

/// Whether the member has received the state. A restored state has no members until it is started.
fn has_state(member: &StoppedMember) -> bool {
    member.state.epoch() > 0 || member.state.tables().members.iter().next().is_some()
}

/// Completes a recovery that was interrupted between its two renames. The member would otherwise
/// find no files, and start a new cluster.
pub(crate) fn finish_interrupted(data: &Path) -> io::Result<()> {
    let was_moved_away = !data.join(CURRENT_DIR).exists() && data.join(OLD_DIR).exists();
    if was_moved_away && is_member(&data.join(NEW_DIR)) {
        install_new(data)?;
    }
    Ok(())
}

fn install_new(data: &Path) -> io::Result<()> {
    let folders = data.join(OLD_DIR).join(FOLDERS_DIR);
    if folders.exists() {
        fs::rename(folders, data.join(NEW_DIR).join(FOLDERS_DIR))?;
    }
    fs::rename(data.join(NEW_DIR), data.join(CURRENT_DIR))?;
    File::open(data)?.sync_all()
}

async fn check_others_are_down(data: &Path, member: &StoppedMember) -> Result<(), Error> {
    let running = old_members::running(data, &member.cluster, &member.state).await;
    let running = running.map_err(file_error(data))?;

    if running.is_empty() {
        Ok(())
    } else if running.len() >= member.state.tables().members.len() / 2 {
        Err(Error::MajorityAlive(running.join(" and ")))
    } else {
        Err(Error::OthersRunning(running.join(" and ")))
    }
}
