//! Scheduled backups.

mod checkpoints;
mod files;
mod machine;
mod members;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use muster_tests::{Instance, Job, Role, until};

/// Returns the scheduled backups in a folder, the oldest first.
fn backups(folder: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> =
        fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    files.retain(|file| {
        let name = file.file_name().unwrap().to_string_lossy();
        name.contains("-member1-") && name.ends_with(".backup")
    });
    files.sort();
    files
}

#[test]
#[ignore = "verify: starts daemons"]
fn scheduled_backups_are_limited_in_number_and_the_newest_restores() {
    let folder = tempfile::tempdir().unwrap();
    let manual = folder.path().join("manual.backup");
    fs::write(&manual, "").unwrap();
    let mut instance = Instance::new();
    let path = folder.path().to_string_lossy();
    let flags = ["--backup-dir", &path, "--backup-interval", "1s", "--backup-keep", "2"];
    instance.coordinator_flags = flags.map(String::from).into();
    instance.start(Role::Coordinator);
    instance.wait_until_ready();

    for name in ["first", "second", "third"] {
        instance.submit(Job::shell(name, 0, "true")).ok();
        let (applied, _) = instance.applied().unwrap();
        until("a backup has the job", || {
            let newest = backups(folder.path()).pop()?;
            let index: u64 = newest.file_stem()?.to_str()?.rsplit('-').next()?.parse().ok()?;
            (index >= applied).then_some(())
        });
    }
    // The oldest backup is deleted only after the new one is complete.
    until("the oldest are deleted", || (backups(folder.path()).len() == 2).then_some(()));
    let metrics = instance.get_http("/metrics").unwrap();
    let value = |name: &str| -> u64 {
        metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
    };
    assert_eq!(value("muster_backup_interval_seconds "), 1);
    let age = UNIX_EPOCH.elapsed().unwrap().as_secs() - value("muster_backup_timestamp_seconds ");
    assert!(age < 600, "{age}");

    instance.stop(Role::Coordinator);
    // A further backup may have been written since, and the oldest not yet deleted.
    let newest = backups(folder.path()).pop().unwrap();
    assert!(manual.exists());
    assert_eq!(fs::metadata(&newest).unwrap().permissions().mode() & 0o777, 0o600);

    let restored = Instance::new();
    let bytes = fs::read(&newest).unwrap();
    fs::write(&manual, &bytes[..bytes.len() / 2]).unwrap();
    assert_eq!(restored.muster(&["restore", &manual.to_string_lossy()]).code, 3);
    assert_eq!(fs::read_dir(restored.data()).unwrap().count(), 0);
    let summary = restored.muster(&["restore", &newest.to_string_lossy(), "-o", "json"]).ok();
    assert_eq!(summary.json()["jobs"], 3);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_second_restore_of_one_backup_keeps_scheduled_backups_of_its_own() {
    let folder = tempfile::tempdir().unwrap();
    let original = Instance::up();
    let backup = original.data().join("backup").to_string_lossy().into_owned();
    original.muster(&["backup", &backup]).ok();

    let path = folder.path().to_string_lossy();
    for count in [1, 2] {
        let mut restored = Instance::new();
        restored.muster(&["restore", &backup]).ok();
        restored.coordinator_flags =
            ["--backup-dir", &path, "--backup-keep", "1"].map(String::from).into();
        restored.start(Role::Coordinator);
        until("it writes a backup", || restored.logs().contains("wrote a backup").then_some(()));
        restored.stop(Role::Coordinator);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), count);
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_restore_beside_a_complete_cluster_succeeds_with_a_warning_and_leaves_it_running() {
    let original = Instance::up();
    let backup = original.data().join("backup").to_string_lossy().into_owned();
    original.muster(&["backup", &backup]).ok();

    let rehearsal = Instance::new();
    fs::copy(original.data().join("token"), rehearsal.data().join("token")).unwrap();
    let restored = rehearsal.muster(&["restore", &backup]).ok();
    assert!(restored.stderr.contains("still running, with member 1 at "), "{restored:?}");

    let file = Job::shell("afterwards", 0, "true").write(original.data());
    original.muster(&["apply", "-f", &file.to_string_lossy()]).ok();
    original.wait_for_phase("afterwards", "Succeeded");
}
