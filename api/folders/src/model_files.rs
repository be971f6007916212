//! Which files of a job belong to a model that is made of them.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use muster_outputs::Class;
use muster_outputs::versions::is_within;

use crate::outputs::Listing;
use crate::scan::{ALWAYS_EXCLUDED, VENV_MARKER, may_hold_credentials};

/// What the path of an address `job://JOB/PATH` selects for a model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModelFiles {
    /// Everything that the job has written.
    Outputs,
    /// The whole working directory, which is often the user's project.
    WorkingDirectory,
    /// A file or folder in it.
    Named,
}

impl ModelFiles {
    /// Classifies the path of an address.
    pub fn of(path: &str) -> Self {
        if path.is_empty() {
            Self::Outputs
        } else if Path::new(path).components().all(|part| part == Component::CurDir) {
            Self::WorkingDirectory
        } else {
            Self::Named
        }
    }

    /// Whether the model gets the file with this path below the selected one.
    ///
    /// A working directory loses all hidden files, as a local folder does. Elsewhere they may be
    /// part of the model, like the `.metadata` of a distributed checkpoint.
    pub fn includes(self, inside: &Path) -> bool {
        !inside.iter().any(|name| {
            let is_hidden = name.as_encoded_bytes().starts_with(b".");
            ALWAYS_EXCLUDED.iter().any(|excluded| name == *excluded)
                || is_hidden
                    && (self == Self::WorkingDirectory
                        || may_hold_credentials(name.as_ref())
                        || Class::of_directory(name, |_| false) != Class::Ordinary)
        })
    }

    /// Removes from a listing what the model does not get, including virtual environments.
    pub fn select(self, listing: &mut Listing) {
        let paths = listing.outputs.iter().map(|output| output.location.shown());
        let markers = paths.filter(|path| path.ends_with(VENV_MARKER));
        let environments: BTreeSet<PathBuf> = markers.map(|path| path.with_file_name("")).collect();
        listing.outputs.retain(|output| {
            let path = output.location.shown();
            self.includes(&path) && !is_within(&path, |folder| environments.contains(folder))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_working_directory_loses_all_hidden_files() {
        for (file, in_folder, in_working_directory) in [
            ("", true, true),
            ("out/model.pt", true, true),
            ("out/.metadata", true, false),
            (".env", false, false),
            ("base/.git/config", false, false),
            (".muster-saved/train/model.pt", false, false),
            ("__pycache__/net.pyc", false, false),
        ] {
            let includes = |path| ModelFiles::of(path).includes(file.as_ref());
            assert_eq!(["", "out"].map(includes), [in_folder; 2], "{file}");
            assert_eq!([".", "./"].map(includes), [in_working_directory; 2], "{file}");
        }
    }
}
