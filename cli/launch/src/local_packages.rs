//! The packages that are sent with the folder, because no index has them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_environments::LOCAL_PACKAGES_FOLDER;
use serde::Deserialize;

/// Beyond these limits, packages from an index are faster to install than to send.
const MAX_SMALL_BYTES: u64 = 200_000_000;
const MAX_SMALL_FILES: usize = 10_000;

/// The files of the packages that are sent with the folder, by their paths below
/// [`LOCAL_PACKAGES_FOLDER`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
pub struct LocalPackages {
    /// Files of this machine.
    pub(crate) files: BTreeMap<PathBuf, PathBuf>,
    /// The contents of files that were adapted for the nodes.
    pub(crate) texts: BTreeMap<PathBuf, String>,
}

impl LocalPackages {
    /// Whether nothing has to be sent.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty() && self.texts.is_empty()
    }

    pub(crate) fn is_small(&self) -> bool {
        let sizes = self.files.values().flat_map(fs::metadata).map(|metadata| metadata.len());
        self.files.len() <= MAX_SMALL_FILES && sizes.sum::<u64>() <= MAX_SMALL_BYTES
    }

    /// Writes the adapted files to `scratch`. Returns the source of each file by its path in the
    /// sent folder.
    pub fn stage(&self, scratch: &Path) -> io::Result<BTreeMap<PathBuf, PathBuf>> {
        let mut sources = self.files.clone();
        for (index, (path, text)) in self.texts.iter().enumerate() {
            let source = scratch.join(index.to_string());
            fs::write(&source, text)?;
            sources.insert(path.clone(), source);
        }
        let root = Path::new(LOCAL_PACKAGES_FOLDER);
        Ok(sources.into_iter().map(|(path, source)| (root.join(path), source)).collect())
    }
}
