//! The disk space that the saved versions of all jobs on a node may take.
//!
//! Each directory of saved versions has an empty file `UID.BYTES` or `UID+PART.BYTES` here, so the
//! sum needs no search. Everything here blocks.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use muster_disk::FileSystem;
use muster_model::Uid;

use crate::directory::DataDirectory;

/// Why versions are saved.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose<'a> {
    /// They replace those from the job's previous end.
    EndOfRun,
    /// They get a new directory of this name.
    Restart(&'a str),
}

impl Purpose<'_> {
    fn owner(self, job: &Uid) -> String {
        match self {
            Self::EndOfRun => job.0.clone(),
            Self::Restart(part) => format!("{job}+{part}"),
        }
    }
}

fn directory(data: &DataDirectory) -> PathBuf {
    data.in_place().join("sizes")
}

/// Returns how many more bytes may be saved.
///
/// All versions together take at most half of the space that is free without them. The ends of runs
/// use only half of that, so that they cannot keep a job from restarting.
pub(crate) fn room(data: &DataDirectory, purpose: Purpose<'_>) -> io::Result<u64> {
    let mut used = 0;
    for Entry { path, owner, bytes } in entries(data)? {
        let job = owner.split_once('+').map_or(owner.as_str(), |(job, _)| job);
        if data.logs().join(job).exists() {
            used += bytes;
        } else {
            // Another run may be removing it too.
            let _ = fs::remove_file(path);
        }
    }
    let space = FileSystem::of(data.path())?.available + used;
    let share = match purpose {
        Purpose::EndOfRun => space / 4,
        Purpose::Restart(_) => space / 2,
    };
    Ok(share.saturating_sub(used))
}

/// Records how many bytes one directory takes.
pub(crate) fn record(
    data: &DataDirectory,
    job: &Uid,
    purpose: Purpose<'_>,
    bytes: u64,
) -> io::Result<()> {
    let owner = purpose.owner(job);
    for earlier in entries(data)?.into_iter().filter(|entry| entry.owner == owner) {
        fs::remove_file(earlier.path)?;
    }
    muster_disk::create_private_dir(&directory(data))?;
    File::create(directory(data).join(format!("{owner}.{bytes}"))).map(drop)
}

struct Entry {
    path: PathBuf,
    owner: String,
    bytes: u64,
}

fn entries(data: &DataDirectory) -> io::Result<Vec<Entry>> {
    let parse = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let (owner, bytes) = name.rsplit_once('.')?;
        Some(Entry { path: entry.path(), owner: owner.to_owned(), bytes: bytes.parse().ok()? })
    };
    Ok(muster_disk::entries(&directory(data))?.into_iter().filter_map(parse).collect())
}
