//! Folders that are sent along with jobs.

mod workspaces;

use std::fs;
use std::path::Path;

use muster_tests::{Instance, Job, Machines, Outcome, Role, until};
use serde_json::{Value, json};

/// Creates a project folder, and returns a job that sends it and runs its `work.sh`.
fn project(parent: &Path, name: &str) -> Job {
    let folder = parent.join("project");
    fs::create_dir_all(folder.join("data")).expect("the file system is writable");
    fs::write(folder.join("data/large"), "x").expect("the file system is writable");
    fs::write(folder.join(".gitignore"), "data\n").expect("the file system is writable");
    Job::new(name, 0, &["sh", "work.sh"])
        .with("/metadata/annotations/muster.dev~1folder", json!("send"))
}

#[test]
fn a_job_runs_in_a_copy_and_its_files_come_back() {
    let instance = Instance::up();
    let folder = instance.data().join("project");
    let job = project(instance.data(), "copy").write(&folder);
    let work = |text: &str| {
        fs::write(
            folder.join("work.sh"),
            format!("ls; mkdir -p out; echo {text}; echo {text} > out/result"),
        )
    };
    work("first").expect("the file system is writable");
    let job = job.to_string_lossy().into_owned();
    let results = folder.join("results").to_string_lossy().into_owned();
    let first = instance.muster(&["run", "--fetch", &results, &job]).ok();
    assert!(
        first.stdout.contains("[master-0] first\n") && !first.stdout.contains("data"),
        "{first:#?}"
    );
    assert!(!folder.join("out").exists());
    assert_eq!(fs::read_to_string(folder.join("results/out/result")).expect("it came"), "first\n");
    assert!(!folder.join("results/work.sh").exists());

    // A suspended job resumes with the changed files.
    work("second; sleep 100").expect("the file system is writable");
    instance.muster(&["delete", "copy"]).ok();
    instance.muster(&["run", "-d", &job]).ok();
    instance.wait_for_logs("copy", "second", 1);
    instance.muster(&["suspend", "copy"]).ok();
    work("third").expect("the file system is writable");
    let third = instance.muster(&["run", &job]).ok();
    assert!(third.stdout.contains("[master-0] third\n"), "{third:#?}");
    assert!(third.stdout.contains("[master-0] out\n"), "what it had written is there: {third:#?}");
    instance.muster(&["cp", "copy/master-0:out/result", &format!("{results}/third")]).ok();
    assert_eq!(fs::read_to_string(folder.join("results/third")).expect("it came"), "third\n");
    let outside = instance.muster(&["cp", "copy:../x", "."]);
    assert_eq!(outside.code, 3, "{outside:#?}");

    let held = project(instance.data(), "held").with("/spec/runPolicy/suspend", json!(true));
    instance.muster(&["apply", "-f", &held.write(&folder).to_string_lossy()]).ok();
    let early = instance.muster(&["cp", "held:out", &results]);
    assert!(early.stderr.contains("job held has no files before it starts"), "{early:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn replacing_a_job_never_deletes_the_only_copy_of_its_files() {
    let instance = Instance::up();
    let folder = instance.data().join("project");
    let job = project(instance.data(), "train").write(&folder).to_string_lossy().into_owned();
    let run = |script: &str| {
        fs::write(folder.join("work.sh"), script).expect("the file system is writable");
        instance.muster(&["run", &job])
    };
    let first = run("echo first > model.pt").ok();
    assert!(first.stderr.contains("`muster cp train:model.pt .`"), "{first:#?}");

    let second = run("true").ok();
    assert!(!second.stderr.contains("muster cp"), "it wrote nothing: {second:#?}");
    assert_eq!(output_of(&instance, "train@1", "model.pt"), "first\n");
    assert!(!instance.data().join("runs/default/train/files").exists());
}

#[test]
#[ignore = "verify: starts daemons"]
fn files_next_to_the_folder_are_saved_and_a_job_that_resumed_in_place_is_replaced() {
    let instance = Instance::up();
    let folder = instance.data().join("project");
    let job = project(instance.data(), "train").write(&folder).to_string_lossy().into_owned();
    let set_script = |script: &str| {
        fs::write(folder.join("work.sh"), script).expect("the file system is writable")
    };
    set_script("mkdir ../out; echo x > ../out/model.pt");
    instance.muster(&["run", &job]).ok();

    set_script("test -e first || { touch first; echo started; sleep 1000; }");
    instance.muster(&["run", "-d", &job]).ok();
    assert_eq!(output_of(&instance, "train@1", "parent-folder/out/model.pt"), "x\n");
    let single = instance.data().join("single");
    instance.muster(&["cp", "train@1:../out/model.pt", single.to_str().unwrap()]).ok();
    assert_eq!(fs::read_to_string(single).unwrap(), "x\n");

    instance.wait_for_logs("train", "started", 1);
    instance.muster(&["suspend", "train"]).ok();
    instance.wait_for_phase("train", "Suspended");
    // A suspended job has no record of its replicas.
    let copy = instance.data().join("copy-of-first");
    instance.muster(&["cp", "train/master-0:first", copy.to_str().unwrap()]).ok();
    assert!(copy.is_file());
    instance.muster(&["resume", "train"]).ok();
    instance.wait_for_phase("train", "Succeeded");
    instance.muster(&["run", "-d", &job]).ok();
    assert_eq!(output_of(&instance, "train@2", "first"), "");
    instance.muster(&["delete", "train"]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn running_a_program_again_saves_the_files_of_its_interrupted_run() {
    let instance = Instance::up();
    let folder = instance.data().join("project");
    // The agent sees this folder, so only a manifest can have it sent. The annotation makes it a
    // run of the program.
    let job = project(instance.data(), "work")
        .with("/metadata/annotations/muster.dev~1run", json!("work"));
    let job = job.write(&folder);
    fs::write(
        folder.join("work.sh"),
        "trap 'sleep 1; echo x > model.pt; exit' TERM; echo started; sleep 1000 & wait",
    )
    .expect("the file system is writable");
    instance.muster(&["run", "-d", &job.to_string_lossy()]).ok();
    instance.wait_for_logs("work", "started", 1);
    instance.muster(&["suspend", "work"]).ok();
    instance.wait_for_phase("work", "Suspended");

    let mut command = instance.command(&["run", "--name", "work", "--", "true"]);
    Outcome::of(command.current_dir(&folder).output().expect("muster runs")).ok();
    assert_eq!(output_of(&instance, "work@1", "model.pt"), "x\n");
}

/// Returns the text of a file among all outputs of a run.
fn output_of(instance: &Instance, run: &str, path: &str) -> String {
    let copy = tempfile::tempdir().unwrap();
    instance.muster(&["cp", &format!("job://{run}"), copy.path().to_str().unwrap()]).ok();
    fs::read_to_string(copy.path().join(path)).expect("the run has kept it")
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_copy_that_was_cut_off_is_made_again() {
    let instance = Instance::up();
    let folder = instance.data().join("project");
    let job = project(instance.data(), "cut").write(&folder);
    fs::write(folder.join("work.sh"), "echo here; sleep 100").expect("the file system is writable");
    instance.muster(&["run", "-d", &job.to_string_lossy()]).ok();
    instance.wait_for_logs("cut", "here", 1);
    instance.muster(&["suspend", "cut"]).ok();
    instance.wait_for_phase("cut", "Suspended");
    // Simulate an agent that was killed after copying the folder but before recording the copy.
    let uid = instance.object("cut")["metadata"]["uid"].as_str().expect("a uid").to_owned();
    let noted = instance.data().join("agent/folders").join(uid).join("name");
    fs::remove_file(noted).expect("it was noted");
    instance.muster(&["resume", "cut"]).ok();
    instance.wait_for_phase("cut", "Running");
    instance.muster(&["delete", "cut"]).ok();
}

#[test]
#[ignore = "verify: needs root"]
fn another_member_has_the_folder_when_the_leader_is_gone() {
    let Some(mut machines) = Machines::start(3, 1) else { return };
    let folder = machines.shared().join("project");
    let job = project(machines.shared(), "kept").with("/spec/runPolicy/suspend", json!(true));
    let job = job.write(&folder);
    fs::write(folder.join("work.sh"), "echo here").expect("the file system is writable");
    machines.muster(&["apply", "-f", &job.to_string_lossy()]).ok();
    for member in machines.coordinators() {
        let folders = machines.data(member).join("coordinator/folders/folders");
        until("each member has it", || fs::read_dir(&folders).ok()?.next().map(drop));
    }
    let leader = machines.leader(&[0, 1, 2]);
    machines.kill(leader);
    let other = (leader + 1) % 3;
    until("it is resumed", || {
        (machines.muster_on(other, &["resume", "kept"]).code == 0).then_some(())
    });
    until("it has succeeded", || {
        let logs = machines.muster_on(other, &["logs", "kept"]);
        logs.stdout.contains("[master-0] here\n").then_some(())
    });
}

#[test]
#[ignore = "long: starts daemons"]
fn a_node_evicts_old_folders_to_stay_within_its_disk_budget() {
    let mut instance = Instance::new();
    // The budget also covers environments, so this node must not share those of other tests.
    let environments = instance.data().join("environments").to_string_lossy().into_owned();
    instance.environment.push(("MUSTER_ENVIRONMENTS".into(), environments));
    instance.flags = vec!["--disk-budget".into(), "2.5MB".into()];
    instance.start(Role::Up);
    instance.wait_until_ready();
    let folder = instance.data().join("project");
    for name in ["a", "b", "c"] {
        let job = project(instance.data(), name).write(&folder);
        fs::write(folder.join("work.sh"), "true").expect("the file system is writable");
        fs::write(folder.join("weights"), name.repeat(1_000_000))
            .expect("the file system is writable");
        instance.muster(&["run", &job.to_string_lossy()]).ok();
    }
    let report = until("the oldest folder is evicted", || {
        let output = instance.muster(&["disk", "-o", "json"]).ok().stdout;
        let report: Value = serde_json::from_str(&output).expect("JSON");
        (report[0]["size"].as_u64()? <= 2_500_000).then_some(report)
    });
    assert_eq!(report[0]["budget"], 2_500_000);
    assert_eq!(report[0]["caches"][2]["name"], "folders");
    assert!(report[0]["caches"][2]["size"].as_u64() > Some(2_000_000), "{report:#}");
    assert!(
        report[1]["size"].as_u64() > Some(3_000_000),
        "the coordinator has its own: {report:#}"
    );
}

#[test]
fn cleaning_frees_the_folders_of_deleted_jobs_and_spares_those_of_finished_ones() {
    let instance = Instance::up();
    let folder = instance.data().join("project");
    for name in ["a", "b"] {
        let job = project(instance.data(), name).write(&folder);
        fs::write(folder.join("work.sh"), "true").unwrap();
        fs::write(folder.join("weights"), name.repeat(1_000_000)).unwrap();
        instance.muster(&["run", &job.to_string_lossy()]).ok();
    }
    let stores = ["coordinator/folders", "agent/parts"].map(|store| instance.data().join(store));
    let have = |name: &str| {
        let part = muster_folders::Digest::of(name.repeat(1_000_000).as_bytes());
        let has = |root| muster_folders::Store::open(root).unwrap().part_path(part).exists();
        [has(&stores[0]), has(&stores[1])]
    };
    instance.muster(&["delete", "a"]).ok();
    instance.muster(&["disk", "clean"]).ok();
    assert_eq!(have("a"), [true; 2], "its job may be about to be submitted");

    for marker in stores.iter().flat_map(|store| fs::read_dir(store.join("folders")).unwrap()) {
        let marker = fs::File::open(marker.unwrap().path()).unwrap();
        marker.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    until("the folder of the deleted job is gone", || {
        instance.muster(&["disk", "clean"]).ok();
        (have("a") == [false; 2]).then_some(())
    });
    assert_eq!(have("b"), [true; 2]);

    let listed = instance.muster(&["disk", "--cluster", "-o", "json"]).ok().json();
    assert!(listed[0]["coordinator"]["databaseSize"].as_u64() > Some(0), "{listed:#}");
    assert_eq!(listed[0]["heldJobs"]["count"], 0);
}
