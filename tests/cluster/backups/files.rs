//! The model versions in scheduled backups, and the files that a restore lacks.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use muster_tests::{Browser, free_port, until};
use serde_json::json;

use super::machine::Machine;
use crate::pipelines::Minio;

const SAVED: &str = "added a model version to the backups";

fn start_with_backups(machine: &mut Machine, flags: &str) {
    let flags = format!("--backup-interval 1s --backup-keep 2 {flags}");
    machine.instance.flags.extend(flags.split(' ').map(String::from));
    machine.start();
}

fn add_version(machine: &Machine, name: &str, weights: &str) {
    machine.write("weights", weights);
    machine.run(&format!("model add {name} ./weights")).ok();
}

fn wait_for_copies(machine: &Machine, count: usize) {
    until("the versions are copied", || {
        (machine.instance.logs().matches(SAVED).count() == count).then_some(())
    });
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path())
}

fn versions_in(backups: &Path) -> Vec<PathBuf> {
    let models = entries(backups).find(|path| path.extension().is_none() && path.is_dir()).unwrap();
    entries(&models).filter(|path| path.extension().is_none()).collect()
}

fn wait_until_missing(machine: &Machine, show: &str, is_missing: bool) {
    until(&format!("`{show}` says that missing is {is_missing}"), || {
        (machine.run(&format!("{show} -o json")).ok().json()["missing"] == is_missing).then_some(())
    });
}

/// Adds and removes versions, and restores the remaining ones from `source`.
fn rotate_and_restore(machine: &mut Machine, backups: &Path, source: &str) {
    let large = "secret weights ".repeat(300_000);
    add_version(machine, "net", &large);
    add_version(machine, "twin", &large);
    add_version(machine, "old", "old weights");
    wait_for_copies(machine, 2);
    assert_eq!(versions_in(backups).len(), 2);

    machine.run("model rm old@1").ok();
    let mut days = 30;
    until("the last backup with the removed version is gone", || {
        days += 1;
        machine.run(&format!("retention {days}d")).ok();
        (versions_in(backups).len() == 1).then_some(())
    });
    wait_for_copies(machine, 2);

    let summary = machine.lose_and_restore(&format!("{source} -o json")).json();
    assert_eq!(summary["modelVersions"], 2);
    assert_eq!(summary["missing"]["modelVersions"], json!([]));
    machine.run("cp net@1 restored").ok();
    assert!(fs::read_to_string(machine.path("restored/weights")).unwrap() == large);
}

#[test]
fn a_run_is_repeated_after_a_restore_and_its_code_leaves_the_backups_with_it() {
    let mut machine = Machine::new();
    let backups = machine.path("../backups");
    start_with_backups(&mut machine, &format!("--backup-dir {}", backups.display()));
    for name in ["kept", "deleted"] {
        machine.write("fit.sh", &format!("echo the {name} code"));
        machine.run(&format!("run --name {name} --no-install -- sh fit.sh")).ok();
    }

    // Each run has a list and one file.
    let mut days = 30;
    let mut wait_for_parts = |count| {
        until("the backups have the code of the kept runs", || {
            days += 1;
            machine.run(&format!("retention {days}d")).ok();
            entries(&backups).find(|path| path.is_dir())?;
            (entries(versions_in(&backups).first()?).count() == count).then_some(())
        });
    };
    wait_for_parts(4);
    machine.run("delete deleted").ok();
    wait_for_parts(2);

    let summary = machine.lose_and_restore(&format!("{} -o json", backups.display())).json();
    assert_eq!(summary["missing"]["codeOfRuns"], json!([]));
    assert!(machine.run("run --from kept@1").ok().stdout.contains("the kept code"));
}

#[test]
#[ignore = "verify: starts daemons"]
fn encrypted_backups_hold_each_version_once_and_a_damaged_one_is_restored_as_missing() {
    let mut machine = Machine::new();
    let backups = machine.path("../backups");
    let key = machine.path("../key");
    fs::write(&key, "k".repeat(32)).unwrap();
    fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
    let flags = format!("--backup-dir {} --backup-key-file {}", backups.display(), key.display());
    start_with_backups(&mut machine, &flags);
    let source = "../backups --key-file ../key";
    rotate_and_restore(&mut machine, &backups, source);

    let parts = entries(&versions_in(&backups)[0]);
    let part = parts.max_by_key(|part| part.metadata().unwrap().len()).unwrap();
    assert_eq!(part.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!String::from_utf8_lossy(&fs::read(&part).unwrap()).contains("secret"));

    fs::write(&part, "damaged").unwrap();
    let restored = machine.lose_and_restore(source);
    assert!(restored.stderr.contains("is damaged"), "{restored:?}");
    wait_until_missing(&machine, "model show net", true);

    let added = machine.run("model add net ./restored/weights").ok();
    assert!(added.stderr.contains("net@1 is restored"), "{added:?}");
    assert!(added.stdout.contains("on the coordinator"), "{added:?}");
}

#[test]
#[ignore = "verify: needs MinIO"]
fn backups_in_a_bucket_hold_versions() {
    let folder = tempfile::tempdir().unwrap();
    let server = format!("127.0.0.1:{}", free_port());
    let Some(_minio) = Minio::start(folder.path(), &server) else { return };
    let mut machine = Machine::new();
    machine.instance.environment = vec![
        ("AWS_ENDPOINT_URL".into(), format!("http://{server}")),
        ("AWS_ACCESS_KEY_ID".into(), "tester".into()),
        ("AWS_SECRET_ACCESS_KEY".into(), "open-sesame".into()),
    ];
    start_with_backups(&mut machine, "--backup-dir s3://runs/muster");
    rotate_and_restore(&mut machine, &folder.path().join("runs/muster"), "s3://runs/muster");
}

#[test]
#[ignore = "verify: starts daemons"]
fn what_a_backup_lacks_is_shown_as_missing_until_it_is_added_again() {
    let mut machine = Machine::new();
    machine.start();
    add_version(&machine, "net", "weights");
    machine.run("data add rows ./weights").ok();
    machine.write("prep.sh", "echo 1 >result");
    machine.run("run --workspace private --image busybox -- sh prep.sh").ok();
    assert_eq!(machine.run("describe prep -o json").json()["code"]["missing"], false);
    machine.run("backup ../backup").ok();

    let summary = machine.lose_and_restore("../backup -o json").json();
    assert_eq!(summary["missing"]["codeOfRuns"], json!(["PyTorchJob default/prep"]));
    assert_eq!(summary["dataSets"], json!(["default/rows"]));
    let job = machine.run("describe prep -o json").json();
    assert_eq!(job["code"]["missing"], true);
    assert!(job["outputs"]["missing"][0].is_string(), "{job}");

    if let Some(browser) = Browser::start() {
        let tab = crate::web::log_in(&browser, &machine.instance);
        for (route, text) in [
            ("/models", "1 missing"),
            ("/Model/default/net", "The coordinator lacks these files"),
            ("/PyTorchJob/default/prep", "the node no longer has them"),
        ] {
            tab.go(route);
            tab.wait_for_text("main", text);
        }
    }

    machine.run("run --name again --workspace private --image busybox -- sh prep.sh").ok();
    assert_eq!(machine.run("describe prep -o json").json()["code"]["missing"], false);
    for (command, name) in [("model", "net"), ("data", "rows")] {
        let show = format!("{command} show {name}@1");
        wait_until_missing(&machine, &show, true);
        let shown = machine.run(&show).stdout;
        assert!(shown.contains("missing") && !shown.contains("the coordinator"), "{shown}");
        assert!(machine.run(&format!("{command} list")).stdout.contains("missing"));

        machine.run(&format!("{command} add {name} ./weights")).ok();
        wait_until_missing(&machine, &show, false);
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn old_backups_are_deleted_although_no_version_can_be_copied() {
    let mut machine = Machine::new();
    let backups = machine.path("../backups");
    start_with_backups(&mut machine, &format!("--backup-dir {}", backups.display()));
    let states = || entries(&backups).filter(|it| it.extension().is_some_and(|it| it == "backup"));
    let first = until("a backup is written", || backups.exists().then(|| states().next())?);
    let (prefix, _) = first.to_str().unwrap().rsplit_once("-epoch").unwrap();
    fs::write(format!("{prefix}-models"), "not a folder").unwrap();
    add_version(&machine, "net", "weights");

    let mut days = 30;
    until("the backups have rotated", || {
        days += 1;
        machine.run(&format!("retention {days}d")).ok();
        let failures = machine.instance.logs().matches("cannot list the model versions").count();
        (failures >= 3 && states().count() == 2).then_some(())
    });
}
