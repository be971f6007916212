//! The command line, as used by people who know kubectl.

use std::process::Stdio;

use muster_tests::{Instance, Job, Outcome, replica_processes, until};
use rustix::process::{Pid, Signal, kill_process};

/// Command lines, each with its exit code and a part of its message.
const MISTAKES: [(&str, i32, &str); 20] = [
    ("", 2, "`muster --help` describes all commands"),
    ("model", 2, "Examples:"),
    ("cancel one", 2, "`muster stop NAME`"),
    ("-n default kill one", 2, "`muster stop NAME`"),
    ("status one", 2, "`muster describe NAME`"),
    ("pods", 2, "`muster get pods`"),
    ("sweep", 2, "`muster search`"),
    ("restart one", 2, "`muster resume NAME`"),
    ("volume list", 2, "`muster get pvc`"),
    ("get volumes", 3, "`muster get pvc`"),
    ("get runs absent", 0, "`muster pipeline list`"),
    ("model delete absent@1", 3, "absent"),
    ("team rm vision", 2, "unrecognized subcommand"),
    ("serve list", 3, "`muster get inferenceservices`"),
    ("logs trhee", 3, "Did you mean the job \"three\"?"),
    ("cp one:a one:b absent", 2, "must be a directory"),
    ("run --gpu 1 -- true", 2, "did you mean --gpus?"),
    ("run python a.py --gpu 1", 2, "muster run -- python a.py --gpu 1"),
    ("run --gpus A100:1 -- true", 2, "--gpu-model A100"),
    ("run --name lr0.01 -- true", 2, "--name lr0-01"),
];

fn path(instance: &Instance, name: &str) -> String {
    instance.data().join(name).to_string_lossy().into_owned()
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_flood_of_output_reaches_the_follower_whole() {
    let instance = Instance::up();
    let job = Job::shell("flood", 0, "seq -f '%.0f and some text to make it longer' 1 300000");
    let outcome = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]).ok();
    let mut expected = 0_u32;
    for line in outcome.stdout.lines() {
        expected += 1;
        let number = line.strip_prefix("[master-0] ").and_then(|rest| rest.split(' ').next());
        assert_eq!(number.and_then(|number| number.parse().ok()), Some(expected), "{line}");
    }
    assert_eq!(expected, 300_000);
}

#[test]
fn jobs_may_be_named_as_with_kubectl() {
    let instance = Instance::up();
    for name in ["one", "two", "three"] {
        let file = Job::shell(name, 0, "true").write(instance.data());
        instance.muster(&["apply", "-f", &file.to_string_lossy()]).ok();
    }
    let names = ["pytorchjob", "one", "two"];
    let waited =
        instance.muster(&[&["wait", "--for=condition=Succeeded"], &names[..]].concat()).ok();
    assert_eq!(waited.stdout, "one condition met\ntwo condition met\n");
    let described = instance.muster(&["describe", "pytorchjob", "one"]).ok();
    assert!(described.stdout.contains("Succeeded"), "{described:#?}");
    assert_eq!(instance.muster(&["describe", "one", "two"]).code, 2);
    for guess in ["ls", "list", "jobs", "ps"] {
        assert!(instance.muster(&[guess]).ok().stdout.contains("three"), "{guess}");
    }
    for (line, code, expected) in MISTAKES {
        let outcome = instance.muster(&line.split_whitespace().collect::<Vec<_>>());
        assert!(outcome.code == code && outcome.stderr.contains(expected), "{line}: {outcome:#?}");
    }

    let file = path(&instance, "selective.yaml");
    let manifest = "apiVersion: batch/v1\nkind: Job\nmetadata: {name: selective}\n\
        spec: {template: {spec: {nodeSelector: {pool: a}, restartPolicy: Never, \
        containers: [{name: main, image: busybox, command: [date]}]}}}";
    std::fs::write(&file, manifest).unwrap();
    let checked = instance.muster(&["run", "--dry-run", &file]).ok();
    assert!(checked.stderr.contains("no ready node matches the selector pool=a"), "{checked:#?}");

    // Existing jobs are deleted, and the missing one is reported.
    let deleted = instance.muster(&["delete", "jobs", "one", "missing", "two"]);
    assert_eq!(deleted.code, 3, "{deleted:#?}");
    assert_eq!(deleted.stdout, "pytorchjob/one deleted\npytorchjob/two deleted\n");
    assert!(deleted.stderr.contains("missing not found"), "{deleted:#?}");
    instance.muster(&["delete", "pytorchjob/three"]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_directory_is_applied_whole_or_not_at_all() {
    let instance = Instance::up();
    let folder = instance.data().join("manifests");
    std::fs::create_dir(&folder).expect("the file system is writable");
    std::fs::write(folder.join("README.txt"), "not a manifest")
        .expect("the file system is writable");
    let nothing = instance.muster(&["apply", "-f", &path(&instance, "manifests")]);
    assert_eq!(nothing.code, 3, "{nothing:#?}");
    let _good = Job::shell("good", 0, "true").write(&folder);
    let bad = Job::shell("zbad", 0, "true")
        .with("/spec/pytorchReplicaSpecs/Master/replicas", (-1).into())
        .write(&folder);
    let refused = instance.muster(&["apply", "-f", &path(&instance, "manifests")]);
    assert_eq!(refused.code, 3, "{refused:#?}");
    assert!(refused.stderr.contains("zbad.json"), "{refused:#?}");
    assert!(refused.stderr.contains("nothing was applied"), "{refused:#?}");
    let list = instance.muster(&["get", "jobs", "-o", "json"]).ok().json();
    assert_eq!(list["items"].as_array().map(Vec::len), Some(0));
    std::fs::remove_file(bad).expect("it exists");
    instance.muster(&["apply", "-f", &path(&instance, "manifests")]).ok();
    instance.wait_for_phase("good", "Succeeded");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_manifest_of_a_job_that_has_changed_since_is_not_applied() {
    let instance = Instance::up();
    let file = Job::shell("versioned", 0, "exec sleep 1000").write(instance.data());
    instance.muster(&["apply", "-f", &file.to_string_lossy()]).ok();
    instance.wait_for_phase("versioned", "Running");

    let was = instance.object("versioned");
    let saved = instance.data().join("saved.json");
    let apply = |change: &dyn Fn(&mut serde_json::Value)| {
        let mut manifest = was.clone();
        change(&mut manifest);
        std::fs::write(&saved, manifest.to_string()).expect("the file system is writable");
        instance.muster(&["apply", "-f", &saved.to_string_lossy()])
    };

    let suspended = |yes: bool| {
        move |manifest: &mut serde_json::Value| {
            manifest["spec"]["runPolicy"]["suspend"] = yes.into();
        }
    };
    apply(&suspended(true)).ok();
    instance.wait_for_phase("versioned", "Suspended");

    let overtaken = apply(&suspended(false));
    assert_eq!(overtaken.code, 3, "{overtaken:#?}");
    assert!(overtaken.stderr.contains("M2002"), "{overtaken:#?}");
    let another = apply(&|manifest| {
        manifest["metadata"]["uid"] = "1-2-3".into();
        manifest["metadata"]["resourceVersion"] = "".into();
    });
    assert!(another.stderr.contains("deleted and recreated"), "{another:#?}");

    // Commands that change a single field act on the current job, and never create one.
    instance.muster(&["resume", "versioned"]).ok();
    instance.wait_for_phase("versioned", "Running");
    instance.muster(&["delete", "versioned"]).ok();
    assert_eq!(instance.muster(&["resume", "versioned"]).code, 3);
    assert!(instance.job("versioned").is_none());
}

#[test]
#[ignore = "verify: starts daemons"]
fn an_interrupt_suspends_the_job_and_ends_the_command() {
    let instance = Instance::up();
    let file = Job::shell("held", 1, "echo up; exec sleep 1000").write(instance.data());
    // CI systems cancel with SIGTERM.
    for signal in [Signal::INT, Signal::TERM] {
        let run = instance
            .command(&["run", &file.to_string_lossy()])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("muster runs");
        instance.wait_for_phase("held", "Running");
        let pid = i32::try_from(run.id()).ok().and_then(Pid::from_raw).expect("a pid");
        kill_process(pid, signal).expect("it runs");
        let outcome = Outcome::of(run.wait_with_output().expect("the child can be awaited"));
        assert_eq!(outcome.code, 130, "{outcome:#?}");
        assert!(outcome.stderr.contains("muster resume held"), "{outcome:#?}");
        instance.wait_for_phase("held", "Suspended");
        until("nothing is left", || replica_processes(instance.data()).is_empty().then_some(()));
    }
    instance.muster(&["delete", "held"]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_bundle_for_whoever_helps_has_everything_but_secrets() {
    let instance = Instance::up();
    let job = Job::shell("mine", 0, "echo hush-hush").env("PASSWORD", "hush-hush");
    instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]).ok();
    let directory = instance.data().join("bundle");
    let bundle = ["debug", "bundle", &*directory.to_string_lossy()];
    instance.muster(&bundle).ok();
    let mut names = Vec::new();
    for entry in std::fs::read_dir(&directory).expect("it was made").flatten() {
        let text = std::fs::read_to_string(entry.path()).expect("text");
        assert!(!text.contains("hush-hush"), "{:?}", entry.path());
        assert!(!text.contains("notAvailable"), "{:?}: {text}", entry.path());
        names.push(entry.file_name().into_string().expect("a name"));
    }
    for name in
        ["jobs.json", "nodes.json", "events.json", "status.json", "members.json", "files.json"]
    {
        assert!(names.iter().any(|file| file == name), "{name} is not among {names:?}");
    }
    let again = instance.muster(&bundle);
    assert!(again.code == 3 && again.stderr.contains("M5009"), "{again:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_data_directory_that_is_typed_counts_more_than_what_the_environment_names() {
    let here = Instance::up();
    let other = Instance::up();
    let file = Job::shell("here", 0, "true").write(here.data());
    here.muster(&["run", &file.to_string_lossy()]).ok();
    let typed = here.data().to_string_lossy().into_owned();
    let token = other.data().join("token");
    // The command's environment points at the other instance.
    let ask = |arguments: &[&str]| {
        let mut command = other.command(arguments);
        Outcome::of(command.env("MUSTER_TOKEN_FILE", &token).output().expect("muster runs"))
    };
    let found = ask(&["get", "pytorchjobs", "-o", "name", "--data-dir", &typed]).ok();
    assert_eq!(found.stdout.trim(), "pytorchjob/here");
    let server = other.server();
    let both =
        ask(&["get", "pytorchjobs", "-o", "name", "--data-dir", &typed, "--server", &server]);
    assert_eq!(both.ok().stdout, "");
}
