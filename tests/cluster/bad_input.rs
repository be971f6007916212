//! Bad input produces one clear error with its location and a next step, applies nothing, and exits
//! with a non-zero code.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use muster_tests::{Instance, Job, Outcome, Role, skip, until};
use serde_json::json;

fn write(instance: &Instance, text: &str) -> String {
    let path: PathBuf = instance.data().join("bad.yaml");
    fs::write(&path, text).expect("it can be written");
    path.to_string_lossy().into_owned()
}

fn assert_refused(instance: &Instance, text: &str, expected: &[&str]) -> Outcome {
    let path = write(instance, text);
    let outcome = instance.muster(&["apply", "-f", &path]);
    assert_eq!(outcome.code, 3, "{text}\n{outcome:#?}");
    for part in expected {
        assert!(outcome.stderr.contains(part), "{part:?} is missing in {outcome:#?}");
    }
    let jobs = instance.muster(&["get", "jobs", "-A", "-o", "json"]).ok().json();
    assert_eq!(jobs["items"], json!([]), "something was applied");
    outcome
}

const VALID_JOB: &str = r"
apiVersion: kubeflow.org/v1
kind: PyTorchJob
metadata: {name: good}
spec:
  pytorchReplicaSpecs:
    Master:
      replicas: 1
      template: {spec: {containers: [{name: pytorch, image: busybox, command: ['true']}]}}
";

#[test]
fn manifests_are_refused_with_place_and_advice() {
    let instance = Instance::up();
    let replace = |from: &str, to: &str| {
        assert!(VALID_JOB.contains(from), "{from}");
        VALID_JOB.replace(from, to)
    };
    assert_refused(
        &instance,
        &replace("PyTorchJob", "PytorchJob"),
        &["M1002", "did you mean PyTorchJob"],
    );

    assert_refused(
        &instance,
        &replace("kubeflow.org/v1", "kubeflow.org/v2"),
        &["M1002", "kubeflow.org/v1"],
    );

    assert_refused(
        &instance,
        &replace("replicas: 1", "replicas: two"),
        &["spec.pytorchReplicaSpecs.Master.replicas", "found"],
    );

    assert_refused(
        &instance,
        &replace("replicas: 1", "replicas: 2"),
        &["Master.replicas", "must be 1"],
    );

    assert_refused(&instance, &replace("replicas: 1", "replicas: -1"), &["Master.replicas"]);
    assert_refused(
        &instance,
        &replace("name: pytorch,", "name: torch,"),
        &["containers", "pytorch"],
    );

    assert_refused(
        &instance,
        &replace("[{name: pytorch, image: busybox, command: ['true']}]", "[]"),
        &["Master.template.spec.containers", "required"],
    );

    let limits = "command: ['true'], resources: {limits: {memory: 1.5Gx}}";
    assert_refused(
        &instance,
        &replace("command: ['true']", limits),
        &["containers[0].resources.limits.memory", "1.5Gx"],
    );

    let two = format!("{VALID_JOB}---{}", replace("replicas: 1", "replicas: 7"));
    assert_refused(&instance, &two, &["document 2", "must be 1", "nothing was applied"]);
    let both = replace("replicas: 1", "replicas: 0").replace("name: pytorch,", "name: torch,");
    let outcome = assert_refused(&instance, &both, &["Master.replicas", "containers"]);
    assert!(outcome.stderr.contains("muster explain M1001"), "{outcome:#?}");
    let page = instance.muster(&["explain", "M1001"]).ok();
    assert!(page.stdout.starts_with("# M1001"), "{page:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_variable_that_linux_does_not_take_is_named() {
    let instance = Instance::up();
    let job = Job::shell("long", 0, "true").env("LONG_ONE", &"x".repeat(200_000));
    let stderr = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]).stderr;
    assert!(stderr.contains("LONG_ONE") && stderr.contains("at most 131071"), "{stderr}");
}

#[test]
fn a_command_that_does_not_exist_fails_the_job_at_once() {
    let instance = Instance::up();
    let job = Job::new("typo", 1, &["trainn", "--fast"]);
    let outcome = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]);
    assert_eq!(outcome.code, 1, "{outcome:#?}");
    assert!(outcome.stderr.contains("trainn"), "{outcome:#?}");
    assert_eq!(instance.job("typo").map(|job| job["restarts"].clone()), Some(json!(0)));
}

#[test]
#[ignore = "verify: starts daemons"]
fn an_image_that_is_not_mapped_runs_on_the_host_with_a_warning() {
    let instance = Instance::up();
    let job = Job::shell("odd", 0, "echo ran").image("registry.example/team/odd:1");
    let outcome = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]).ok();
    assert!(outcome.stdout.contains("[master-0] ran"), "{outcome:#?}");
    let events = instance.muster(&["get", "events", "--job", "odd"]).ok().stdout;
    assert!(events.contains("registry.example/team/odd:1"), "{events}");
}

#[test]
fn what_does_not_exist_is_named() {
    let instance = Instance::up();
    for arguments in [
        &["get", "pytorchjob", "nobody"][..],
        &["describe", "nobody"],
        &["logs", "nobody"],
        &["logs", "pytorchjob/nobody"],
        &["delete", "nobody"],
        &["wait", "nobody"],
        &["explain", "nobody"],
        &["nodes", "remove", "nobody"],
    ] {
        let outcome = instance.muster(arguments);
        assert_eq!(outcome.code, 3, "{arguments:?} {outcome:#?}");
        assert!(
            outcome.stderr.contains("M1005") && outcome.stderr.contains("nobody"),
            "{outcome:#?}"
        );
        assert!(!outcome.stderr.contains("get -A"), "a member may not run that: {outcome:#?}");
    }
    let outcome = instance.muster(&["get", "pytorchjbos"]);
    assert!(outcome.code == 3 && outcome.stderr.contains("M1002"), "{outcome:#?}");
    assert!(outcome.stderr.contains("did you mean pytorchjobs?"), "{outcome:#?}");
    let outcome = instance.muster(&["get", "nobody"]);
    assert!(outcome.code == 3 && outcome.stderr.contains("M1002"), "{outcome:#?}");
    assert!(!outcome.stderr.contains("`job nobody`"), "{outcome:#?}");
    let outcome = instance.muster(&["delete", "nobody", "--ignore-not-found"]);
    assert_eq!(outcome.code, 0, "{outcome:#?}");
}

#[test]
fn a_missing_file_of_a_job_without_a_workspace_may_be_on_a_volume() {
    let instance = Instance::up();
    let manifest = Job::shell("plain", 0, "true").write(instance.data());
    instance.muster(&["run", &manifest.to_string_lossy()]).ok();

    let outcome = instance.muster(&["cp", "plain:logs", &instance.data().to_string_lossy()]);
    assert!(outcome.code == 3 && outcome.stderr.contains("pvc://CLAIM/PATH"), "{outcome:#?}");
}

#[test]
fn the_token_is_asked_for() {
    let instance = Instance::up();
    let wrong = instance.data().join("wrong");
    fs::write(&wrong, "0123").expect("it can be written");
    let get = || instance.muster(&["get", "jobs", "--token-file", &wrong.to_string_lossy()]);
    let mode = |mode| {
        fs::set_permissions(&wrong, fs::Permissions::from_mode(mode))
            .expect("the permissions can be set")
    };
    mode(0o644);
    let outcome = get();
    assert!(outcome.code == 4 && outcome.stderr.contains("chmod 600"), "{outcome:#?}");
    mode(0o600);
    let outcome = get();
    assert_eq!(outcome.code, 3, "{outcome:#?}");
    assert!(outcome.stderr.contains("M1009"), "{outcome:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_second_agent_of_one_name_is_refused_until_the_first_is_removed() {
    let mut instance = Instance::up_separately();
    let nodes = instance.muster(&["nodes", "-o", "json"]).ok().json();
    let name = nodes["items"][0]["metadata"]["name"].as_str().expect("a node").to_owned();
    let other = Instance::new();
    let log = other.data().join("agent.log");
    let token = instance.data().join("token");
    let mut second = other
        .command(&["agent", "--node-name", &name, "--server", &instance.server()])
        .args(["--token-file", &token.to_string_lossy()])
        .stderr(fs::File::create(&log).expect("the file system is writable"))
        .spawn()
        .expect("muster runs");
    let logged =
        |words: &str| fs::read_to_string(&log).unwrap_or_default().contains(words).then_some(());
    until("the second agent is refused", || logged("belongs to another agent"));
    instance.kill(Role::Agent);
    until("the node can be removed", || {
        (instance.muster(&["nodes", "remove", &name]).code == 0).then_some(())
    });
    until("the second agent has the name", || logged("session with the coordinator opened"));
    second.kill().expect("it runs");
    second.wait().expect("it ends");
}

#[test]
fn without_a_coordinator_the_next_command_is_named() {
    let instance = Instance::new();
    let outcome = instance.command(&["get"]).env_remove("MUSTER_SERVER").output();
    let outcome = Outcome::of(outcome.expect("muster runs"));
    assert_eq!(outcome.code, 4, "{outcome:#?}");
    assert!(outcome.stderr.contains("muster up"), "{outcome:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_port_that_is_taken_and_an_address_for_everybody_are_refused() {
    let instance = Instance::up();
    let other = Instance::new();
    let taken = instance.server().replace("http://", "");
    let start = |listen: &str| {
        let arguments = ["coordinator", "--listen", listen, "--http-listen", "127.0.0.1:0"];
        let output = other.command(&arguments).output().expect("muster runs");
        Outcome::of(output)
    };
    let outcome = start(&taken);
    assert_eq!(outcome.code, 4, "{outcome:#?}");
    assert!(
        outcome.stderr.contains("M5007") && outcome.stderr.contains("--listen"),
        "{outcome:#?}"
    );
    let outcome = start("0.0.0.0:0");
    assert!(
        outcome.stderr.contains("M5002") && outcome.stderr.contains("--advertise"),
        "{outcome:#?}"
    );
    let open = ["coordinator", "--listen", "127.0.0.1:0", "--http-listen", "192.0.2.1:80"];
    let outcome = Outcome::of(other.command(&open).output().expect("muster runs"));
    assert!(outcome.stderr.contains("M5002") && outcome.stderr.contains("TLS"), "{outcome:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn one_directory_serves_one_coordinator() {
    let instance = Instance::up_separately();
    let arguments = ["coordinator", "--listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0"];
    let outcome = Outcome::of(instance.command(&arguments).output().expect("muster runs"));
    assert_eq!(outcome.code, 4, "{outcome:#?}");
    assert!(outcome.stderr.contains("M5003"), "{outcome:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_store_of_a_newer_version_is_left_alone() {
    let mut instance = Instance::up();
    instance.kill(Role::Up);
    let folder = instance.data().join("coordinator/log/wal");
    let mut touched = 0;
    for file in fs::read_dir(&folder).expect("a log") {
        let path = file.expect("an entry").path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            let mut bytes = fs::read(&path).expect("a segment");
            let magic_end = 8;
            bytes[magic_end] = 0x7f;
            fs::write(&path, &bytes).expect("it can be written");
            touched += 1;
        }
    }
    assert!(touched > 0);
    let data = instance.data().to_string_lossy().into_owned();
    let listeners = ["--listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0"];
    let mut command = instance.command(&["up", "--data-dir", &data]);
    let output = command.args(listeners).env_remove("MUSTER_SERVER").output();
    let outcome = Outcome::of(output.expect("muster runs"));
    assert_eq!(outcome.code, 4, "{outcome:#?}");
    assert!(outcome.stderr.contains("newer"), "{outcome:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_log_that_has_lost_what_was_acknowledged_is_not_taken_for_a_new_one() {
    let mut instance = Instance::up();
    let job = Job::shell("kept", 0, "true").write(instance.data());
    instance.muster(&["run", &job.to_string_lossy()]).ok();
    instance.stop(Role::Up);
    let folder = instance.data().join("coordinator/log/wal");
    for file in fs::read_dir(&folder).expect("a log") {
        fs::remove_file(file.expect("an entry").path()).expect("it can be removed");
    }
    let data = instance.data().to_string_lossy().into_owned();
    let listeners = ["--listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0"];
    for _ in 0..2 {
        let mut command = instance.command(&["up", "--data-dir", &data]);
        let output = command.args(listeners).env_remove("MUSTER_SERVER").output();
        let outcome = Outcome::of(output.expect("muster runs"));
        assert_eq!(outcome.code, 4, "{outcome:#?}");
        assert!(outcome.stderr.contains("acknowledged entries are missing"), "{outcome:#?}");
    }
}

#[test]
#[ignore = "verify: needs root"]
fn a_full_disk_refuses_changes_and_loses_nothing() {
    let disk = tempfile::tempdir().expect("a directory");
    let mounted = std::process::Command::new("mount")
        .args(["-t", "tmpfs", "-o", "size=72m", "tmpfs"])
        .arg(disk.path())
        .status();
    if !mounted.is_ok_and(|status| status.success()) {
        skip!(Machine, "a small file system cannot be mounted here (root is needed)");
        return;
    }

    let unmount = UnmountOnDrop(disk.path().to_path_buf());
    let mut instance = Instance::new();
    std::os::unix::fs::symlink(disk.path(), instance.data().join("coordinator")).expect("a link");
    instance.start(Role::Up);
    instance.wait_until_ready();

    let job = Job::shell("before", 0, "true").write(instance.data());
    instance.muster(&["run", &job.to_string_lossy()]).ok();
    let ballast = disk.path().join("ballast");
    let filled = std::process::Command::new("dd")
        .args(["if=/dev/zero", "bs=64k", &format!("of={}", ballast.display())])
        .stderr(std::process::Stdio::null())
        .status();
    assert!(filled.is_ok());

    let job = Job::shell("during", 0, "true").write(instance.data());
    let outcome = instance.muster(&["apply", "-f", &job.to_string_lossy()]);
    assert!(outcome.code != 0 && outcome.stderr.contains("M4001"), "{outcome:#?}");
    assert_eq!(instance.muster(&["get", "pytorchjob", "during"]).code, 3);

    fs::remove_file(&ballast).expect("the ballast");
    let applied = until("there is room again", || {
        let outcome = instance.muster(&["apply", "-f", &job.to_string_lossy()]);
        (outcome.code == 0).then_some(outcome)
    });
    assert!(applied.stdout.contains("created"), "{applied:#?}");

    instance.wait_for_phase("during", "Succeeded");
    assert_eq!(instance.object("before")["metadata"]["name"], "before");
    drop(instance);
    drop(unmount);
}

#[test]
#[ignore = "verify: needs root"]
fn a_node_with_a_full_disk_takes_no_job_until_there_is_room() {
    let mut instance = Instance::new();
    let disk = instance.data().join("agent");
    fs::create_dir(&disk).expect("a directory");
    let mounted = std::process::Command::new("mount")
        .args(["-t", "tmpfs", "-o", "size=32m", "tmpfs"])
        .arg(&disk)
        .status();
    if !mounted.is_ok_and(|status| status.success()) {
        return skip!(Machine, "a small file system cannot be mounted here (root is needed)");
    }
    let _unmount = UnmountOnDrop(disk.clone());
    fs::write(disk.join("ballast"), vec![1; 31 << 20]).expect("the file system is writable");
    instance.start(Role::Up);
    until("the node is counted as full", || {
        instance.get_http("/metrics")?.contains("muster_nodes_with_full_disk 1").then_some(())
    });
    let job = Job::shell("waits", 0, "true").write(instance.data());
    instance.muster(&["apply", "-f", &job.to_string_lossy()]).ok();
    until("the job says why it waits", || {
        instance.muster(&["explain", "waits"]).stdout.contains("disk-pressure").then_some(())
    });
    fs::remove_file(disk.join("ballast")).expect("the ballast");
    assert_eq!(instance.wait_for_phase("waits", "Succeeded")["restarts"], 0);
}

struct UnmountOnDrop(PathBuf);

impl Drop for UnmountOnDrop {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount").arg("-l").arg(&self.0).status();
    }
}
