//! The record of how a job's copy relates to a base. It is outside the job's folder, because that
//! can move to another node.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use muster_disk::{Durability, write_atomic_private};
use muster_model::Uid;
use serde::{Deserialize, Serialize};

use super::overlay;
use crate::directory::DataDirectory;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Record {
    /// The name of the folder in the copy.
    pub(super) name: PathBuf,
    pub(super) layout: Layout,
}

/// Each variant but the first has the name of a base.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Layout {
    /// All files are the job's own.
    Own,
    /// The copy is the upper layer of an overlay.
    Layer(PathBuf),
    /// It is an upper layer that is getting links to the base, and must not be written to.
    Filling(PathBuf),
    /// It is a whole tree with links to the base, and must not be written to.
    Linked(PathBuf),
}

impl Layout {
    pub(super) fn base(&self) -> Option<&Path> {
        match self {
            Self::Own => None,
            Self::Layer(base) | Self::Filling(base) | Self::Linked(base) => Some(base),
        }
    }
}

/// The paths that concern one job's copy.
#[derive(Debug)]
pub(super) struct Paths {
    pub(super) copy: PathBuf,
    pub(super) bases: PathBuf,
    /// The overlay's working directory.
    pub(super) work: PathBuf,
    /// A file on its way into the copy.
    pub(super) scratch: PathBuf,
    directory: PathBuf,
}

impl Paths {
    pub(super) fn of(data: &DataDirectory, job: &Uid) -> Self {
        let directory = data.base_users().join(&job.0);
        Self {
            copy: data.copies_of(job),
            bases: data.bases(),
            work: directory.join("work"),
            scratch: directory.join("new"),
            directory,
        }
    }

    fn record(&self) -> PathBuf {
        self.directory.join("layout.json")
    }

    pub(super) fn read(&self) -> io::Result<Option<Record>> {
        let Some(json) = muster_disk::read_optional(&self.record())? else { return Ok(None) };
        serde_json::from_slice(&json).map_err(|error| {
            io::Error::other(format!("{} is damaged: {error}", self.record().display()))
        })
    }

    pub(super) fn write(&self, name: &Path, layout: Layout) -> io::Result<()> {
        let json = serde_json::to_vec(&Record { name: name.to_owned(), layout })?;
        muster_disk::create_private_dir(&self.directory)?;
        write_atomic_private(&self.record(), &json, Durability::Synced)
    }

    /// Removes the overlay and the record, before the copy is deleted.
    pub(super) fn release(&self) -> io::Result<()> {
        if fs::exists(&self.directory)? {
            overlay::unmount(&self.copy)?;
            muster_disk::remove_tree(&self.directory)?;
        }
        Ok(())
    }
}
