//! What a private workspace holds, and what it costs.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_tests::{Instance, Job, Outcome, Role, muster_binary, skip, until, write_executable};
use serde_json::json;

/// Enough for the jobs of a folder to share one copy of it.
const LARGE_BYTES: usize = 17 << 20;

/// Changes the folder in each way that an overlay records differently.
const CHANGES: &str = "
    echo more >>edited; rm deleted; echo result >result
    python3 -c 'import os; os.rename(\"old\", \"new\"); os.rename(\"new/inner\", \"moved\")'
    rm -r replaced; mkdir replaced; echo fresh >replaced/fresh";
const LISTING: &str = "grep -r --exclude=large . . | LC_ALL=C sort";
const CHANGED: &str = "./edited:edited\n./edited:more\n./moved/b:old/inner/b\n./new/a:old/a\n\
    ./replaced/fresh:fresh\n./result:result\n";

fn is_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skip!(Machine, "it takes root to mount overlays, or to imitate another user");
    }
    is_root
}

/// Starts Muster as a user who is not root, and may create namespaces.
fn up_as_user() -> Instance {
    let mut instance = Instance::new();
    let wrapper = instance.data().join("as-user");
    let script = format!(
        "#!/bin/sh\nexec unshare --user --map-user=4321 --map-group=4321 '{}' \"$@\"",
        muster_binary().display()
    );
    write_executable(&wrapper, &script);

    instance.binary = Some(wrapper);
    instance.start(Role::Up);
    instance.wait_until_ready();
    instance
}

fn write(folder: &Path, name: &str, content: impl AsRef<[u8]>) {
    let path = folder.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

fn large_project(instance: &Instance) -> PathBuf {
    let folder = instance.data().join("project");
    for name in ["edited", "deleted", "old/a", "old/inner/b", "replaced/stale"] {
        write(&folder, name, format!("{name}\n"));
    }
    write(&folder, "large", vec![b'x'; LARGE_BYTES]);
    folder
}

fn run(instance: &Instance, folder: &Path, options: &str, script: &str) -> Outcome {
    let mut command = instance.command(&["run", "--workspace", "private", "--image", "ubuntu"]);
    command.args(options.split_whitespace()).args(["--", "sh", "-ec", script]).current_dir(folder);
    Outcome::of(command.output().unwrap())
}

fn copy_of(instance: &Instance, job: &str) -> PathBuf {
    let uid = instance.object(job)["metadata"]["uid"].as_str().unwrap().to_owned();
    instance.data().join("agent/folders").join(uid).join("copy/project")
}

fn listing(copy: &Path) -> String {
    let output = Command::new("sh").args(["-c", LISTING]).current_dir(copy).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

fn mounts(instance: &Instance) -> usize {
    let table = fs::read_to_string("/proc/self/mounts").unwrap();
    table.lines().filter(|line| line.contains(instance.data().to_str().unwrap())).count()
}

fn wait_until_shared(instance: &Instance, jobs: &[&str]) {
    let copies: Vec<PathBuf> = jobs.iter().map(|job| copy_of(instance, job)).collect();
    until("the finished jobs share their unchanged files", || {
        let inode = |copy: &PathBuf| fs::metadata(copy.join("large")).unwrap().ino();
        let inodes: HashSet<u64> = copies.iter().map(inode).collect();
        (inodes.len() == 1 && mounts(instance) == 0).then_some(())
    });
}

fn check_that_jobs_share_one_copy(instance: &Instance) {
    let folder = large_project(instance);
    let original = listing(&folder);
    run(instance, &folder, "--name changes", CHANGES).ok();
    run(instance, &folder, "--name idle", "true").ok();
    // After its first start, this job writes to a file that it shares by then.
    let twice = "test ! -e began || { echo late >>large; exit; }; touch began; echo up; sleep 1000";
    run(instance, &folder, "--name resumed --detach", twice).ok();
    instance.wait_for_logs("resumed", "up", 1);
    instance.muster(&["suspend", "resumed"]).ok();

    wait_until_shared(instance, &["changes", "idle", "resumed"]);
    assert_eq!(listing(&copy_of(instance, "changes")), CHANGED);
    assert_eq!(listing(&copy_of(instance, "idle")), original);

    instance.muster(&["resume", "resumed"]).ok();
    instance.wait_for_phase("resumed", "Succeeded");
    let size = |job| fs::metadata(copy_of(instance, job).join("large")).unwrap().len() as usize;
    assert_eq!(["resumed", "idle"].map(size), [LARGE_BYTES + 5, LARGE_BYTES]);

    // Neither an edit of the project nor one of a finished job's copy reaches the wrong job.
    write(&copy_of(instance, "idle"), "old/a", "by hand\n");
    write(&folder, "edited", "again\n");
    let later = run(instance, &folder, "--name later", "cat old/a edited").ok();
    assert_eq!(later.stdout, "[worker-0] old/a\n[worker-0] again\n");
    wait_until_shared(instance, &["idle", "later"]);
}

#[test]
#[ignore = "verify: needs root"]
fn jobs_on_overlays_share_one_copy_of_a_large_folder() {
    if is_root() {
        check_that_jobs_share_one_copy(&Instance::up());
    }
}

#[test]
#[ignore = "verify: needs root"]
fn finished_jobs_share_one_copy_of_a_large_folder_without_overlays() {
    if is_root() {
        check_that_jobs_share_one_copy(&up_as_user());
    }
}

#[test]
#[ignore = "verify: needs root"]
fn an_overlay_keeps_its_files_through_a_reboot_and_goes_with_its_job() {
    if !is_root() {
        return;
    }
    let mut instance = Instance::up_separately();
    let folder = large_project(&instance);
    let script = format!("{CHANGES}; echo up; sleep 1000");
    for name in ["kept", "deleted"] {
        run(&instance, &folder, &format!("--name {name} --detach"), &script).ok();
        instance.wait_for_logs(name, "up", 1);
    }
    assert_eq!(mounts(&instance), 2);
    let deleted = copy_of(&instance, "deleted");
    instance.muster(&["delete", "deleted"]).ok();
    until("its folder is gone", || (!deleted.exists() && mounts(&instance) == 1).then_some(()));

    let copy = copy_of(&instance, "kept");
    instance.muster(&["suspend", "kept"]).ok();
    instance.wait_for_phase("kept", "Suspended");
    instance.kill(Role::Agent);
    // On a slow machine, the overlay is gone already.
    let _ = nix::mount::umount2(copy.parent().unwrap(), nix::mount::MntFlags::MNT_DETACH);
    assert_eq!(fs::read_to_string(copy.join("result")).unwrap(), "result\n");

    instance.start(Role::Agent);
    until("the copy is whole, and needs no mount", || {
        (copy.join("large").exists() && mounts(&instance) == 0).then_some(())
    });
    assert_eq!(listing(&copy), CHANGED);
}

#[test]
#[ignore = "verify: starts daemons"]
fn ignored_data_is_read_but_written_only_if_it_is_shared() {
    let instance = Instance::up();
    let folder = instance.data().join("project");
    write(&folder, ".gitignore", "data\nother\n.env\n");
    for name in ["data/rows", "data/labels", "other/rows", ".env"] {
        write(&folder, name, format!("{name}\n"));
    }
    let read = |name: &str| fs::read_to_string(folder.join(name)).unwrap();

    let script = "cat data/rows other/rows; test ! -e .env; echo new | tee data/rows >other/rows";
    let copied = run(&instance, &folder, "--name copied --fetch ../out", script).ok();
    assert_eq!(copied.stdout, "[worker-0] data/rows\n[worker-0] other/rows\n");
    assert_eq!([read("data/rows"), read("../out/data/rows")], ["data/rows\n", "new\n"]);
    assert!(!folder.join("../out/data/labels").exists());

    fs::File::create(folder.join("data/huge")).unwrap().set_len(2 << 30).unwrap();
    let refused = run(&instance, &folder, "--name refused", script);
    assert!(refused.code != 0 && refused.stderr.contains("`--share data`"), "{refused:#?}");

    run(&instance, &folder, "--name shared --share data", script).ok();
    assert_eq!([read("data/rows"), read("other/rows")], ["new\n", "other/rows\n"]);
}

#[test]
#[ignore = "verify: needs root"]
fn temporary_directories_are_private_unless_a_program_expects_the_machine() {
    if !is_root() {
        return;
    }
    let marker = tempfile::tempdir_in("/var/tmp").unwrap();
    // A path that the job names would stay visible.
    let name = marker.path().file_name().unwrap().to_str().unwrap();
    let look = format!("cd /var/tmp; test -e {name} && echo machine || echo own");

    let instance = Instance::up();
    let folder = instance.data().join("project");
    write(&folder, "train.py", "");
    let manifest = Job::shell("manifest", 0, &look).write(&folder);
    let outcome = instance.muster(&["run", manifest.to_str().unwrap()]).ok();
    assert!(outcome.stdout.contains("own\n"), "{outcome:#?}");
    assert_eq!(
        run(&instance, &folder, "--name program", &look).ok().stdout,
        "[worker-0] machine\n"
    );

    let instance = up_as_user();
    let folder = instance.data().join("project");
    write(&folder, "train.py", "");
    let manifest = Job::shell("private", 0, &look)
        .with("/metadata/annotations", json!({"muster.dev/workspace": "private"}))
        .write(&folder);
    let outcome = instance.muster(&["run", manifest.to_str().unwrap()]).ok();
    assert!(outcome.stdout.contains("own\n"), "{outcome:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_repeated_upload_sends_only_the_files_that_differ() {
    let instance = Instance::up();
    let folder = instance.data().join("project");
    let source = instance.data().join("source");
    write(&folder, "train.py", "");
    for number in 0..450 {
        write(&source, &format!("many/{number} x"), number.to_string());
    }
    run(&instance, &folder, "--name sleeper --detach", "echo up; sleep 1000").ok();
    instance.wait_for_logs("sleeper", "up", 1);
    let upload = |from: &Path| {
        let arguments = ["cp", from.to_str().unwrap(), "sleeper:", "-o", "json"];
        instance.muster(&arguments).ok().json()["files"].clone()
    };
    assert_eq!([upload(&source), upload(&source)], [450, 0]);

    // Neither the size nor the time tells this change.
    let changed = source.join("many/7 x");
    let time = fs::metadata(&changed).unwrap().modified().unwrap();
    fs::write(&changed, "y").unwrap();
    fs::File::open(&changed).unwrap().set_modified(time).unwrap();
    for number in 450..900 {
        write(&source, &format!("many/{number} x"), number.to_string());
    }
    assert_eq!(upload(&source), 451);
    assert_eq!(listing(&copy_of(&instance, "sleeper").join("source")), listing(&source));
    assert_eq!([upload(&changed), upload(&changed)], [1, 0]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn agents_without_tls_merge_their_copies_before_a_restart() {
    // Only an agent with a cut-off listens for other agents.
    let instance = Instance::up_with(&["--cut-off-after=60s"]);
    let mut second = Instance::new();
    second.servers = Some(instance.server());
    second.token = Some(instance.data().join("token"));
    second.flags = vec!["--node-name=second".into(), "--cut-off-after=60s".into()];
    second.start(Role::Agent);
    until("both agents are connected", || (instance.sessions()? == 2).then_some(()));
    until("both nodes are registered", || {
        (instance.muster(&["nodes", "-o", "name"]).stdout.lines().count() == 2).then_some(())
    });

    let folder = instance.data().join("project");
    write(&folder, "README", "");
    let script = "if [ -e metrics-$RANK ]; then echo sees $(cat metrics-*) on $MUSTER_NODE
        else echo $RANK >metrics-$RANK; echo has saved; fi; sleep 1000";
    run(&instance, &folder, "--name train --nodes 2 --detach", script).ok();
    instance.wait_for_logs("train", "has saved", 2);
    instance.muster(&["suspend", "train"]).ok();
    instance.wait_for_phase("train", "Suspended");
    instance.muster(&["resume", "train"]).ok();

    let logs = instance.wait_for_logs("train", "sees 0 1 on ", 2);
    assert_eq!(logs.matches("sees 0 1 on second").count(), 1, "{logs}");
}
