//! Layers on disk. A directory counts as a layer once it has `complete.json`, which is written
//! last.
//!
//! Flushing gigabytes to disk takes longer than unpacking them. A new layer is therefore valid only
//! until the next reboot, and becomes permanent once a background thread has flushed it and created
//! the `synced` file.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::thread;

use muster_disk::{Trash, boot_id};
use rustix::fs::{Mode, OFlags, openat, syncfs};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::download::{Verification, VerifyingReader};
use crate::error::Error;
use crate::json;
use crate::manifest::Descriptor;
use crate::store::Progress;
use crate::unpack::{UnpackError, Unpacked, unpack};
use crate::worker;

const MARKER_FILE: &str = "complete.json";
const SYNCED_FILE: &str = "synced";

/// A completely unpacked layer.
#[derive(Debug, Clone)]
pub(crate) struct Layer {
    pub(crate) folder: PathBuf,
    /// The directory that is passed to overlayfs.
    pub(crate) files: PathBuf,
    pub(crate) size: u64,
    pub(crate) implied: BTreeSet<PathBuf>,
}

#[derive(Serialize, Deserialize)]
struct Marker {
    size: u64,
    implied: BTreeSet<PathBuf>,
    boot: String,
}

/// The paths and the exclusive lock for creating one layer.
pub(crate) struct LayerSlot {
    pub(crate) folder: PathBuf,
    /// The file of the partial download.
    pub(crate) part: PathBuf,
    /// Where the finished download is kept for other machines, if the pull is shared.
    pub(crate) recent: Option<PathBuf>,
    pub(crate) trash: Trash,
    pub(crate) uses_workers: bool,
    pub(crate) _lock: File,
}

impl LayerSlot {
    /// Unpacks the stream into the slot, and returns whether it matched the descriptor's digest.
    /// This call blocks.
    pub(crate) fn fill(
        self,
        stream: impl Read,
        layer: &Descriptor,
        progress: &watch::Sender<Progress>,
    ) -> Result<(bool, Self), Error> {
        let verification = unpack_layer(stream, layer, &self, progress);
        let is_valid = matches!(verification, Ok(Verification::Valid));
        if !is_valid {
            self.trash.discard(&self.folder).map_err(Error::io("move away", &self.folder))?;
        }
        if let (true, Some(recent)) = (is_valid, &self.recent) {
            let _ = fs::rename(&self.part, recent);
        }
        // Keep an interrupted download so that it can be resumed, unless the disk is full.
        if !matches!(verification, Ok(Verification::Truncated) | Err(Error::Io { .. })) {
            let _ = fs::remove_file(&self.part);
        }
        verification.map(|_| (is_valid, self))
    }
}

impl Layer {
    /// Reads the layer in a directory. Returns `None` if it is incomplete.
    pub(crate) fn read(folder: &Path) -> Option<Self> {
        let marker: Marker = json::read(&folder.join(MARKER_FILE))?;
        let is_of_this_boot = boot_id().is_ok_and(|id| id == marker.boot);
        let is_valid = is_of_this_boot || folder.join(SYNCED_FILE).exists();
        let files = folder.join("fs");
        let folder = folder.to_owned();
        is_valid.then_some(Self { folder, files, size: marker.size, implied: marker.implied })
    }

    /// Returns the name of the layer's directory.
    pub(crate) fn id(&self) -> &str {
        self.folder.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// Creates a layer whose files are written by `fill` instead of coming from an archive.
    pub(crate) fn create(
        folder: &Path,
        fill: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<(), Error> {
        let files = create_files_dir(folder)?;
        fill(&files).map_err(Error::io("write", &files))?;
        write_marker(folder, Unpacked::default())
    }
}

fn unpack_layer(
    stream: impl Read,
    layer: &Descriptor,
    slot: &LayerSlot,
    progress: &watch::Sender<Progress>,
) -> Result<Verification, Error> {
    let folder = &slot.folder;
    let files = create_files_dir(folder)?;
    let mut stream = VerifyingReader::new(stream, layer, progress);
    let unpacked = if slot.uses_workers {
        worker::unpack(&mut stream, &files)
    } else {
        unpack(&mut stream, &files)
    };
    if let Err(UnpackError::Write(path, error)) = unpacked {
        return Err(Error::io("unpack", &files.join(path))(error));
    }

    // Check the digest first: an unreadable archive was most likely damaged in transit.
    let verification = stream.finish().map_err(Error::io("keep", folder))?;
    if verification != Verification::Valid {
        return Ok(verification);
    }

    let problem = match unpacked {
        Ok(unpacked) => return write_marker(folder, unpacked).map(|()| verification),
        Err(UnpackError::Invalid(problem)) => problem,
        Err(UnpackError::Read(error) | UnpackError::Write(_, error)) => {
            format!("its archive cannot be read ({error})")
        }
    };

    Err(Error::Invalid { image: format!("layer {}", layer.digest), problem })
}

fn create_files_dir(folder: &Path) -> Result<PathBuf, Error> {
    let files = folder.join("fs");
    let permissions = fs::Permissions::from_mode(0o755);
    let created =
        fs::create_dir_all(&files).and_then(|()| fs::set_permissions(&files, permissions));
    created.map_err(Error::io("create", &files))?;
    Ok(files)
}

fn write_marker(folder: &Path, unpacked: Unpacked) -> Result<(), Error> {
    let Unpacked { size, implied } = unpacked;
    let boot = boot_id().map_err(Error::io("complete the layer", folder))?;
    json::write(&folder.join(MARKER_FILE), &Marker { size, implied, boot })
}

/// Flushes new layers to disk on a background thread.
pub(crate) fn sync(layers: &[Layer]) {
    // Use open descriptors, so that a layer that is replaced meanwhile is not marked as synced.
    let new = layers.iter().filter(|layer| !layer.folder.join(SYNCED_FILE).exists());
    let folders: Vec<File> = new.filter_map(|layer| File::open(&layer.folder).ok()).collect();
    let Some(first) = folders.first().and_then(|folder| folder.try_clone().ok()) else { return };
    thread::spawn(move || {
        if syncfs(&first).is_err() {
            return;
        }
        for folder in folders {
            let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
            // If this fails, the layer is fetched again after the next reboot.
            let _ = openat(&folder, SYNCED_FILE, flags, Mode::RUSR);
        }
    });
}
