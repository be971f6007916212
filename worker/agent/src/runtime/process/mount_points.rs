//! Holds a replica back until the file systems with its files are mounted.
//!
//! After a reboot, the agent may be up before NFS. A job would then fail for lack of its script, or
//! start from the beginning in an empty mount point. The agent therefore remembers at which paths
//! its jobs have found a file system.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_disk::{Durability, parse_optional, write_atomic};
use muster_model::{Generation, LaunchSpec, VolumeSource};
use muster_shim::Failure;
use parking_lot::Mutex;

use super::prepare::containers;
use super::shared::{Key, Shared};

const RECORD_FILE: &str = "mount-points.json";
const MAX_MOUNT_POINTS: usize = 1000;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Serializes the changes of the record.
static RECORD_LOCK: Mutex<()> = Mutex::new(());

/// What is at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Found {
    FileSystem,
    EmptyDirectory,
    Nothing,
    Other,
    /// The agent may not look, as below a home with `root_squash`.
    Unknown,
}

pub(super) async fn wait(shared: &Arc<Shared>, key: Key, spec: &LaunchSpec) -> Result<(), Failure> {
    let paths = host_paths(shared, spec);
    if paths.is_empty() {
        return Ok(());
    }

    let file = shared.data.path().join(RECORD_FILE);
    let is_restart = spec.fence.generation > Generation(1);
    loop {
        let record = file.clone();
        let paths = paths.clone();
        let checking = tokio::task::spawn_blocking(move || check(&record, &paths, is_restart));
        let missing = checking.await.map_err(io::Error::other).flatten();
        let missing = missing.map_err(|error| Failure::transient(error.to_string()))?;
        let Some(missing) = missing else { return Ok(()) };

        let text = format!(
            "waiting until {} is mounted again; if it never will be, delete {} on the node",
            missing.display(),
            file.display()
        );
        shared.report_progress(key, text);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the paths of this node that a replica uses, and the directories above them.
fn host_paths(shared: &Shared, spec: &LaunchSpec) -> BTreeSet<PathBuf> {
    let pod = &spec.role.pod;
    let mut paths: Vec<&Path> = Vec::new();
    if pod.options().folder().is_none() {
        paths.extend(spec.submit_dir.as_deref().map(Path::new));
    }
    paths.extend(containers(pod).filter_map(|it| it.working_dir.as_deref()).map(Path::new));
    for volume in &pod.volumes {
        match &volume.source {
            VolumeSource::HostPath { path, .. } => paths.push(Path::new(path)),
            VolumeSource::Claim { .. } => paths.push(&shared.config.claims),
            _ => {}
        }
    }
    paths.retain(|path| path.is_absolute());
    paths.into_iter().flat_map(Path::ancestors).map(Path::to_owned).collect()
}

/// Updates the record, and returns a path whose file system is missing. Blocks.
fn check(file: &Path, paths: &BTreeSet<PathBuf>, is_restart: bool) -> io::Result<Option<PathBuf>> {
    // A server that does not answer must not block the replicas that have no use for it.
    let found: Vec<_> = paths.iter().map(|path| (path, look_at(path))).collect();

    let _guard = RECORD_LOCK.lock();
    let before: BTreeSet<PathBuf> =
        parse_optional(file, |bytes| serde_json::from_slice(bytes))?.unwrap_or_default();
    let mut known = before.clone();
    let lacks_files_below = |top: &Path| {
        found.iter().any(|(path, found)| *found == Found::Nothing && path.starts_with(top))
    };
    for &(path, found) in &found {
        match found {
            Found::FileSystem if known.len() < MAX_MOUNT_POINTS => _ = known.insert(path.clone()),
            Found::FileSystem | Found::Unknown => {}
            // Forgetting the path would release the restarts that wait for it.
            Found::Other | Found::Nothing if !is_restart && lacks_files_below(path) => {}
            // A new job shows that the path has another use now.
            Found::Other if !is_restart => _ = known.remove(path),
            _ if known.contains(path) => return Ok(Some(path.clone())),
            Found::EmptyDirectory | Found::Nothing | Found::Other => {}
        }
    }

    if known != before {
        write_atomic(file, &serde_json::to_vec(&known)?, Durability::Synced)?;
    }
    Ok(None)
}

fn look_at(path: &Path) -> Found {
    // Opening a directory also triggers the automounter.
    let is_empty = fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
    let device_of = |path: &Path| fs::metadata(path).map(|it| it.is_dir().then(|| it.dev()));
    match (device_of(path), device_of(path.parent().unwrap_or(path))) {
        (Ok(Some(own)), Ok(Some(parent))) if own != parent => Found::FileSystem,
        (Err(error), _) if error.kind() == io::ErrorKind::PermissionDenied => Found::Unknown,
        (Err(_), _) => Found::Nothing,
        _ if is_empty => Found::EmptyDirectory,
        _ => Found::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_is_forgotten_only_when_a_new_job_finds_its_files_there() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join(RECORD_FILE);
        let home = root.path().join("home");
        fs::create_dir_all(home.join("local")).unwrap();
        fs::write(&file, serde_json::to_vec(&[&home]).unwrap()).unwrap();
        let awaited = |name: &str, is_restart| {
            check(&file, &[home.clone(), home.join(name)].into(), is_restart).unwrap()
        };

        assert_eq!(awaited("remote", false), None);
        assert_eq!(awaited("remote", true).as_ref(), Some(&home));
        assert_eq!(awaited("local", false), None);
        assert_eq!(awaited("local", true), None);
    }
}
