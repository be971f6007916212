//! The folders outside its workspace that a program is told to write to.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use muster_agent_core::launch::value_of;
use muster_disk::{FileSystem, copy_tree, human_size, walk};
use muster_model::annotations::WORKSPACE;
use muster_privileges::{access_files, ownership};
use muster_shim::record::{EXIT_FILE, LAUNCH_FILE, Launch, MOUNTS_DIR};
use muster_shim::{can_get_files_back, gets_named_folders_back, named_below, named_entries};

use super::super::directory::{self, DataDirectory};
use super::{project_folder, var_tmp_folder};

/// Marks the directory of a replica that has started with the kept files.
const RESTORED_FILE: &str = "restored";
/// The copies delay the report of the replica's exit.
const MAX_HOME_BYTES: u64 = 4 << 30;
const MAX_HOME_ENTRIES: usize = 100_000;

/// Returns what a replica gets back at a restart: a path in its directory, and one among the job's
/// kept files.
fn resumed_paths(launch: &Launch) -> Vec<(PathBuf, PathBuf)> {
    let name = &launch.spec.short_name;
    let mut paths = Vec::new();
    if gets_named_folders_back(launch) {
        for (directory, own, kept) in [
            ("/tmp", muster_shim::own_tmp(launch), name.clone()),
            ("/var/tmp", muster_shim::own_var_tmp(), var_tmp_folder(name)),
        ] {
            for entry in named_entries(launch, directory) {
                paths.push((own.join(&entry), Path::new(&kept).join(entry)));
            }
        }
    }
    if can_get_files_back(launch) && launch.spec.role.pod.options().protects_original() {
        paths.push((muster_shim::own_project(), project_folder(name).into()));
    }
    paths
}

/// Returns the temporary folders that the command names, and that are not the machine's.
pub fn private_folders(launch: &Launch) -> Vec<PathBuf> {
    let mut folders = Vec::new();
    for directory in ["/tmp", "/var/tmp"] {
        let entries = named_entries(launch, directory).into_iter();
        folders.extend(entries.map(|entry| Path::new(directory).join(entry)));
    }
    folders.retain(|folder| !folder.exists());
    folders
}

/// Whether a restart may have to [`restore`] files, which a standby would lack.
pub fn is_restored(launch: &Launch) -> bool {
    can_get_files_back(launch) && launch.spec.role.pod.options().protects_original()
        || gets_named_folders_back(launch) && !private_folders(launch).is_empty()
}

/// Gives a new replica the files that its predecessors have left in the named folders. They are
/// hard links, so that a start that fails loses none. Blocks.
pub fn restore(data: &DataDirectory, launch: &Launch) -> io::Result<()> {
    let replica = data.replica(&directory::name(&launch.spec));
    let root = data.kept_tmp_of(&launch.spec.job_uid);
    let mut paths = resumed_paths(launch);
    paths.retain(|(_, kept)| root.join(kept).symlink_metadata().is_ok());
    if paths.is_empty() || launch.is_standby {
        return Ok(());
    }

    for (own, kept) in paths {
        let own = replica.join(own);
        fs::create_dir_all(own.parent().unwrap_or(&replica))?;
        copy_tree(&root.join(kept), &own, |entry, target| fs::hard_link(&entry.path, target))?;
    }
    if let Some(isolation) = &launch.isolation {
        ownership::give(&replica.join(MOUNTS_DIR), &isolation.confinement.account)?;
    }
    fs::write(replica.join(RESTORED_FILE), "")
}

/// Removes the kept files that a replica has started with, so that what it has deleted stays
/// deleted. Its own take their place. Blocks.
pub(super) fn forget_restored(data: &DataDirectory, launch: &Launch) -> io::Result<()> {
    let replica = data.replica(&directory::name(&launch.spec));
    // A shim removes its mounts if the disk is full.
    if !replica.join(RESTORED_FILE).exists() || !replica.join(MOUNTS_DIR).exists() {
        return Ok(());
    }
    let root = data.kept_tmp_of(&launch.spec.job_uid);
    resumed_paths(launch)
        .iter()
        .try_for_each(|(_, kept)| muster_disk::remove_tree(&root.join(kept)))?;
    fs::remove_file(replica.join(RESTORED_FILE))
}

/// Copies what a job in a private workspace has written to the named folders of its home into the
/// replica's directory. The files stay, because other jobs may read them there. Blocks.
pub(super) fn copy_from_home(data: &DataDirectory, launch: &Launch) -> io::Result<()> {
    let pod = &launch.spec.role.pod;
    let Some(home) = pod.options().folder().and(value_of(&launch.node.portable, "HOME")) else {
        return Ok(());
    };
    // Whoever has chosen the private workspace may be on this machine, and has the files already.
    if pod.annotations.contains_key(WORKSPACE) && launch.isolation.is_none() {
        return Ok(());
    }
    let mut named: Vec<&Path> = named_below(launch, "~").chain(named_below(launch, home)).collect();
    named.retain(|path| !path.as_os_str().as_encoded_bytes().starts_with(b"."));
    if named.is_empty() {
        return Ok(());
    }

    let replica = data.replica(&directory::name(&launch.spec));
    let time_of = |file| replica.join(file).symlink_metadata()?.modified();
    let period = time_of(LAUNCH_FILE)?..=time_of(EXIT_FILE).unwrap_or_else(|_| SystemTime::now());
    let spare = FileSystem::of(&replica)?.spare();
    let rights = launch.isolation.as_ref().map(|isolation| &isolation.confinement);
    access_files(rights, || {
        let target = replica.join(muster_shim::own_home());
        let is_in_period = |time| period.contains(&time);
        for path in written_files(Path::new(home), &named, is_in_period, spare)? {
            let copy = target.join(&path);
            fs::create_dir_all(copy.parent().unwrap_or(&target))?;
            fs::copy(Path::new(home).join(path), copy)?;
        }
        Ok(())
    })?
}

/// Returns the files at or below the `named` paths of a home that have been written in a period.
/// Fails if they are too large to be copied to a disk with `spare` bytes.
fn written_files(
    home: &Path,
    named: &[&Path],
    is_in_period: impl Fn(SystemTime) -> bool,
    spare: u64,
) -> io::Result<Vec<PathBuf>> {
    let mut sizes = BTreeMap::new();
    for top in named {
        // A larger folder is an input.
        for entry in walk(&home.join(top)).take(MAX_HOME_ENTRIES).flatten() {
            if entry.metadata.is_file() && is_in_period(entry.metadata.modified()?) {
                sizes.insert(entry.under(top), entry.metadata.len());
            }
        }
    }
    let bytes: u64 = sizes.values().sum();
    let remedy = if bytes > MAX_HOME_BYTES {
        "write results to the working directory".to_owned()
    } else if bytes > spare {
        format!("the node's disk has {} to spare for a copy", human_size(spare))
    } else {
        return Ok(sizes.into_keys().collect());
    };
    Err(io::Error::other(format!(
        "the {} that it wrote in {} stay only there; {remedy}",
        human_size(bytes),
        home.display()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_for_which_the_disk_has_no_room_are_not_copied() {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join("out")).unwrap();
        fs::write(home.path().join("out/model"), [1; 2_000]).unwrap();
        let find = |spare| written_files(home.path(), &[Path::new("out")], |_| true, spare);

        assert_eq!(find(2_000).unwrap(), [Path::new("out/model")]);
        let error = find(1_500).unwrap_err().to_string();
        assert!(error.ends_with("the node's disk has 1.5 kB to spare for a copy"), "{error}");
    }
}
