//! The files that a job kind provides to its replicas, such as the MPI host file.
//!
//! They are stored below the replica's directory, in the layout that they have in a container.
//! Their directories are mounted at the intended paths, such as `/etc/mpi`. If that is not
//! possible, environment variables refer to the files by their host paths. The files list the
//! replicas of a generation, so they are written when it opens.
//!
//! A non-root agent needs a user namespace to mount them, see [`crate::hosts`]. It creates one only
//! if the manifest mentions such a directory.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

use muster_agent_core::launch;
use muster_model::{FileTemplate, GenerationContext, Template, VolumeMount};

use crate::failure::{Failure, OrFailure};
use crate::machine::rights::how_to_allow_mounts;
use crate::mounts::Need;
use crate::program::{Container, ProcessContext, inputs};
use crate::record::{FILES_DIR, Launch};

/// The directories that contain the files.
#[derive(Debug)]
pub(super) struct Folders {
    /// The host path and the container path of each directory.
    pub(super) mounts: Vec<(PathBuf, PathBuf)>,
    pub(super) need: Need,
}

/// Creates the directories of the files. Returns `None` if the replica has no files, or mounts a
/// volume over them.
pub(super) fn prepare(launch: &Launch, directory: &Path) -> Result<Option<Folders>, Failure> {
    let spec = &launch.spec;
    let mut targets: Vec<&Path> =
        spec.role.files.iter().filter_map(|file| Path::new(&file.path).parent()).collect();
    targets.dedup();
    let pod = &spec.role.pod;
    let mut mounts =
        pod.init_containers.iter().chain(&pod.containers).flat_map(|container| &container.mounts);
    let overlaps = |mount: &VolumeMount| {
        let path = Path::new(&mount.path);
        targets.iter().any(|target| path.starts_with(target) || target.starts_with(path))
    };
    if targets.is_empty() || mounts.any(overlaps) {
        return Ok(None);
    }
    let is_named = |target: &&Path| launch::mentions(pod, &target.to_string_lossy());
    let need = if targets.iter().any(is_named) { Need::Required } else { Need::Preferred };
    let create = |target: &Path| -> io::Result<(PathBuf, PathBuf)> {
        let folder = directory.join(FILES_DIR).join(relative_to_root(&target.to_string_lossy())?);
        fs::create_dir_all(&folder)?;
        Ok((folder, target.to_owned()))
    };
    let created: io::Result<Vec<_>> = targets.into_iter().map(create).collect();
    let bindings = created.or_transient("cannot create the directory of the job's files")?;
    Ok(Some(Folders { mounts: bindings, need }))
}

/// Returns a notice for the job's owner if the manifest mentions files that could not be mounted.
pub(super) fn missing_notice(folders: &Folders, launch: &Launch, reason: &str) -> Option<String> {
    let (_, target) = folders.mounts.first()?;
    if folders.need != Need::Required {
        return None;
    }
    Some(format!(
        "the manifest names {}, which cannot be mounted on node {}: {reason}; the path is \
         replaced in the command and the variables where possible; elsewhere, use the variables \
         that name the files (such as OMPI_MCA_orte_default_hostfile), or {}",
        target.display(),
        launch.node.name,
        how_to_allow_mounts()
    ))
}

/// Returns the prefix of the files' paths, which is empty if there are no files or they are
/// mounted. `work` is the working directory, a sibling of the files' directory.
pub(super) fn root(launch: &Launch, work: &Path, are_mounted: bool) -> String {
    match launch.spec.role.files.as_slice() {
        [] => String::new(),
        _ if are_mounted => String::new(),
        _ => work.with_file_name(FILES_DIR).to_string_lossy().into_owned(),
    }
}

/// Writes the files when the generation opens, from the point of view of the main container.
pub(super) fn write(
    launch: &Launch,
    main: Container<'_>,
    opened: &GenerationContext,
    work: &Path,
    are_mounted: bool,
) -> Result<(), Failure> {
    let root = root(launch, work, are_mounted);
    let process = ProcessContext { opened: Some(opened), local_rank: 0 };
    for file in &launch.spec.role.files {
        let text = match crate::ray::launcher_at(&file.path) {
            Some(launcher) => launcher.to_owned(),
            None => launch::fill(&file.content, &inputs(launch, main, process, &root)),
        };
        write_one(work, file, &text)?;
    }
    Ok(())
}

/// Writes the wrappers of an MPI Launcher among its files.
pub(super) fn write_wrappers(work: &Path) -> Result<(), Failure> {
    for (path, text) in crate::mpi::launcher::wrappers() {
        write_one(work, &FileTemplate { path, mode: 0o555, content: Template::text("") }, text)?;
    }
    Ok(())
}

fn write_one(work: &Path, file: &FileTemplate, text: &str) -> Result<(), Failure> {
    write_file(&work.with_file_name(FILES_DIR), file, text)
        .or_transient(format!("cannot write the job's file {}", file.path))
}

fn write_file(root: &Path, file: &FileTemplate, text: &str) -> io::Result<()> {
    let path = root.join(relative_to_root(&file.path)?);
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    // An older file may be read-only.
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    fs::write(&path, text)?;
    fs::set_permissions(&path, Permissions::from_mode(file.mode & 0o777))
}

/// Converts an absolute path to a path relative to the root. Rejects `..`.
fn relative_to_root(path: &str) -> io::Result<PathBuf> {
    let mut parts = Path::new(path).components();
    let is_absolute = parts.next() == Some(Component::RootDir);
    let rest = parts.as_path();
    let is_plain = rest.components().all(|part| matches!(part, Component::Normal(_)));
    if is_absolute && is_plain && rest.file_name().is_some() {
        return Ok(rest.to_owned());
    }
    Err(io::Error::new(io::ErrorKind::InvalidInput, "not the absolute path of a file"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, mode: u32) -> FileTemplate {
        FileTemplate { path: path.into(), mode, content: Template::text("") }
    }

    #[test]
    fn files_are_replaced_and_have_their_mode() {
        let folder = tempfile::tempdir().expect("a folder");
        let script = file("/etc/mpi/run.sh", 0o555);
        for text in ["first", "second"] {
            write_file(folder.path(), &script, text).expect("it is written");
        }
        let path = folder.path().join("etc/mpi/run.sh");
        assert_eq!(fs::read_to_string(&path).expect("it is there"), "second");
        let mode = fs::metadata(&path).expect("it is there").permissions().mode();
        assert_eq!(mode & 0o777, 0o555);
    }

    #[test]
    fn files_stay_below_the_folder() {
        let folder = tempfile::tempdir().expect("a folder");
        for path in ["relative", "/", "/a/../../b", "/..", ""] {
            assert!(write_file(folder.path(), &file(path, 0o444), "").is_err(), "{path}");
        }
    }
}
