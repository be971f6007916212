//! The packages that are sent with the folder, because no index has them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_environments::LOCAL_PACKAGES_FOLDER;
use serde::Deserialize;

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
