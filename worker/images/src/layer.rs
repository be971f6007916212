//! Layers on disk. `complete.json` is what makes a folder a layer; it is written last.
//!
//! To force gigabytes to disk takes longer than to unpack them. So a new layer counts until the machine is started again, and
//! for good once a thread has forced it to disk (`synced`).

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::thread;

use muster_disk::Trash;
use rustix::fs::{Mode, OFlags, openat, syncfs};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::arriving::{Verdict, Verified};
use crate::compression::plain;
use crate::error::Error;
use crate::json;
use crate::manifest::Descriptor;
use crate::store::Progress;
use crate::unpack::{Fault, Unpacked, unpack};

const MARKER: &str = "complete.json";
const SYNCED: &str = "synced";

/// A layer that is whole.
#[derive(Debug, Clone)]
pub(crate) struct Layer {
    pub(crate) folder: PathBuf,
    /// What overlayfs is given.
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

/// Where one layer is made, by whoever holds it.
pub(crate) struct Place {
    pub(crate) folder: PathBuf,
    /// What was downloaded.
    pub(crate) part: PathBuf,
    /// Where that is kept for other machines, if there may be any.
    pub(crate) recent: Option<PathBuf>,
    pub(crate) trash: Trash,
    pub(crate) _lock: File,
}

impl Place {
    /// Unpacks what arrives, and answers whether it was what it should be. Blocks.
    pub(crate) fn fill(
        self,
        stream: impl Read,
        layer: &Descriptor,
        progress: &watch::Sender<Progress>,
    ) -> Result<(bool, Self), Error> {
        let verdict = unpack_layer(stream, layer, &self.folder, progress);
        let whole = matches!(verdict, Ok(Verdict::Whole));
        if !whole {
            self.trash.discard(&self.folder).map_err(Error::io("move away", &self.folder))?;
        }
        if let (true, Some(recent)) = (whole, &self.recent) {
            let _ = fs::rename(&self.part, recent);
        }
        // A download that broke off is gone on with. On a full disk it is in the way.
        if !matches!(verdict, Ok(Verdict::Short) | Err(Error::Io { .. })) {
            let _ = fs::remove_file(&self.part);
        }
        verdict.map(|_| (whole, self))
    }
}

impl Layer {
    /// The layer in a folder, if it is whole.
    pub(crate) fn read(folder: &Path) -> Option<Self> {
        let marker: Marker = json::read(&folder.join(MARKER))?;
        let lasts = marker.boot == boot() || folder.join(SYNCED).exists();
        let (folder, files) = (folder.to_owned(), folder.join("fs"));
        lasts.then_some(Self { folder, files, size: marker.size, implied: marker.implied })
    }

    /// The name of its folder.
    pub(crate) fn id(&self) -> &str {
        self.folder.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// Makes a layer by other means.
    pub(crate) fn make(
        folder: &Path,
        fill: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<(), Error> {
        let files = begin(folder)?;
        fill(&files).map_err(Error::io("write", &files))?;
        finish(folder, Unpacked::default())
    }
}

fn unpack_layer(
    stream: impl Read,
    layer: &Descriptor,
    folder: &Path,
    progress: &watch::Sender<Progress>,
) -> Result<Verdict, Error> {
    let files = begin(folder)?;
    let mut stream = Verified::new(stream, layer, progress);
    let unpacked = plain(&mut stream).map_err(Fault::Read).and_then(|plain| unpack(plain, &files));
    if let Err(Fault::Write(path, error)) = unpacked {
        return Err(Error::io("unpack", &files.join(path))(error));
    }
    // An archive that cannot be read is mostly one that was damaged on its way.
    let verdict = stream.finish().map_err(Error::io("keep", folder))?;
    if verdict != Verdict::Whole {
        return Ok(verdict);
    }
    let problem = match unpacked {
        Ok(unpacked) => return finish(folder, unpacked).map(|()| verdict),
        Err(Fault::Wrong(problem)) => problem,
        Err(Fault::Read(error) | Fault::Write(_, error)) => {
            format!("its archive cannot be read ({error})")
        }
    };
    Err(Error::Invalid { image: format!("layer {}", layer.digest), problem })
}

fn begin(folder: &Path) -> Result<PathBuf, Error> {
    let files = folder.join("fs");
    let open = fs::Permissions::from_mode(0o755);
    let made = fs::create_dir_all(&files).and_then(|()| fs::set_permissions(&files, open));
    made.map_err(Error::io("create", &files))?;
    Ok(files)
}

fn finish(folder: &Path, unpacked: Unpacked) -> Result<(), Error> {
    let Unpacked { size, mut implied } = unpacked;
    // JSON has no place for others, and no image has them.
    implied.retain(|path| path.to_str().is_some());
    json::write(&folder.join(MARKER), &Marker { size, implied, boot: boot() })
}

/// Has a thread force new layers to disk.
pub(crate) fn sync(layers: &[Layer]) {
    // Held open: should a layer be replaced meanwhile, its successor is not meant.
    let new = layers.iter().filter(|layer| !layer.folder.join(SYNCED).exists());
    let folders: Vec<File> = new.filter_map(|layer| File::open(&layer.folder).ok()).collect();
    let Some(first) = folders.first().and_then(|folder| folder.try_clone().ok()) else { return };
    thread::spawn(move || {
        if syncfs(&first).is_err() {
            return;
        }
        for folder in folders {
            let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
            // Without the mark the layer is fetched again after the next start of the machine.
            let _ = openat(&folder, SYNCED, flags, Mode::RUSR);
        }
    });
}

/// What changes with each start of the machine.
fn boot() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}
