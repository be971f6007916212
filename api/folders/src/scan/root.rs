//! Decides which folder is the project of a run.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::unistd::{Uid, User};

use super::sources::sources;

/// Returns the folder whose sources are recorded for a run that starts in `directory`, or `None` if
/// nothing is recorded there.
///
/// That is the root of its repository. It is `directory` itself if there is none, if the repository
/// exceeds the limits of a record, or if its record would leave `directory` out.
pub fn source_root(directory: &Path) -> Option<PathBuf> {
    if !is_project(directory) {
        return None;
    }
    let covers_directory = |root: &&Path| {
        *root == directory
            || sources(root).is_ok_and(|walked| {
                walked.entries.iter().any(|entry| root.join(&entry.path) == directory)
            })
    };
    Some(repository_of(directory).filter(covers_directory).unwrap_or(directory).to_owned())
}

/// Returns the root of the repository that has `directory`, unless it is a home or is public.
pub fn repository_of(directory: &Path) -> Option<&Path> {
    directory.ancestors().find(|it| it.join(".git").exists()).filter(|root| is_project(root))
}

/// A home, or a directory such as `/tmp`, has files that have nothing to do with the job.
pub fn is_project(directory: &Path) -> bool {
    const STICKY_AND_WORLD_WRITABLE: u32 = 0o1002;
    let Ok(metadata) = directory.metadata() else { return !is_withheld_home(directory) };
    if metadata.mode() & STICKY_AND_WORLD_WRITABLE == STICKY_AND_WORLD_WRITABLE {
        return false;
    }
    if contains_home(directory) {
        return !is_withheld_home(directory);
    }
    !home_of_owner(&metadata).is_some_and(|home| home.starts_with(directory))
}

/// Whether a directory is the home of this process's user, or of its own owner.
pub fn is_home(directory: &Path) -> bool {
    let of_owner = directory.metadata().ok().as_ref().and_then(home_of_owner);
    [home(), of_owner].into_iter().flatten().any(|home| home == directory)
}

/// An agent does not have the user's `HOME`.
fn home_of_owner(metadata: &std::fs::Metadata) -> Option<PathBuf> {
    User::from_uid(Uid::from_raw(metadata.uid())).ok()??.dir.canonicalize().ok()
}

fn home() -> Option<PathBuf> {
    std::fs::canonicalize(std::env::var_os("HOME")?).ok()
}

/// Returns whether a directory is, or contains, the user's home directory.
pub fn contains_home(directory: &Path) -> bool {
    home().is_some_and(|home| home.starts_with(directory))
}

/// Returns whether a directory is not sent because of the home in it. The home of a notebook is
/// sent, because it is the user's project.
pub fn is_withheld_home(directory: &Path) -> bool {
    let is_notebook =
        ["NB_PREFIX", "MUSTER_REPLICA"].iter().all(|name| std::env::var_os(name).is_some());
    let is_project = is_notebook && home().is_some_and(|home| home == directory);
    contains_home(directory) && !is_project
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_root_is_the_repository_if_its_record_has_the_directory() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        let [scripts, ignored] = ["scripts", "ignored"].map(|name| root.join(name));
        for directory in [&scripts, &ignored] {
            fs::create_dir(directory).unwrap();
        }
        assert_eq!(source_root(&scripts).as_ref(), Some(&scripts));

        fs::create_dir(root.join(".git")).unwrap();
        fs::write(root.join(".gitignore"), "ignored").unwrap();
        assert_eq!(source_root(&scripts).as_deref(), Some(root));
        assert_eq!(source_root(&ignored), Some(ignored));

        fs::set_permissions(root, Permissions::from_mode(0o1777)).unwrap();
        assert_eq!(source_root(root), None);
        assert_eq!(source_root(&scripts), Some(scripts));
    }

    #[test]
    fn a_repository_beyond_the_limits_is_not_the_root() {
        let folder = tempfile::tempdir().unwrap();
        let scripts = folder.path().join("scripts");
        fs::create_dir(&scripts).unwrap();
        fs::create_dir(folder.path().join(".git")).unwrap();
        for index in 0..51 {
            let file = fs::File::create(folder.path().join(format!("{index}.py"))).unwrap();
            file.set_len(1_000_000).unwrap();
        }
        assert_eq!(source_root(&scripts), Some(scripts));
    }
}
