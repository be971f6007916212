//! Folders that are sent along with jobs.

use std::fs;
use std::path::Path;

use muster_tests::{Job, Machines, Outcome, Place, Role, until};
use serde_json::{Value, json};

/// A folder with a program and the manifest of a job that runs it.
fn project(place: &Path, name: &str) -> Job {
    let folder = place.join("project");
    fs::create_dir_all(folder.join("data")).expect("room");
    fs::write(folder.join("data/large"), "x").expect("room");
    fs::write(folder.join(".gitignore"), "data\n").expect("room");
    Job::new(name, 0, &["sh", "work.sh"])
        .with("/metadata/annotations/muster.dev~1folder", json!("send"))
}

#[test]
fn a_job_runs_in_a_copy_and_its_files_come_back() {
    let place = Place::up();
    let folder = place.data().join("project");
    let job = project(place.data(), "copy").write(&folder);
    let work = |text: &str| {
        fs::write(
            folder.join("work.sh"),
            format!("ls; mkdir -p out; echo {text}; echo {text} > out/result"),
        )
    };
    work("first").expect("room");
    let job = job.to_string_lossy().into_owned();
    let results = folder.join("results").to_string_lossy().into_owned();
    let first = place.muster(&["run", "--fetch", &results, &job]).ok();
    assert!(
        first.stdout.contains("[master-0] first\n") && !first.stdout.contains("data"),
        "{first:#?}"
    );
    assert!(!folder.join("out").exists());
    assert_eq!(fs::read_to_string(folder.join("results/out/result")).expect("it came"), "first\n");
    assert!(!folder.join("results/work.sh").exists());

    // What is suspended goes on with what has changed.
    work("second; sleep 100").expect("room");
    place.muster(&["delete", "copy"]).ok();
    place.muster(&["run", "-d", &job]).ok();
    place.wait_for_logs("copy", "second", 1);
    place.muster(&["suspend", "copy"]).ok();
    work("third").expect("room");
    let third = place.muster(&["run", &job]).ok();
    assert!(third.stdout.contains("[master-0] third\n"), "{third:#?}");
    assert!(third.stdout.contains("[master-0] out\n"), "what it had written is there: {third:#?}");
    place.muster(&["cp", "copy/master-0:out/result", &format!("{results}/third")]).ok();
    assert_eq!(fs::read_to_string(folder.join("results/third")).expect("it came"), "third\n");
    let outside = place.muster(&["cp", "copy:../x", "."]);
    assert_eq!(outside.code, 3, "{outside:#?}");
}

#[test]
fn replacing_a_job_never_deletes_the_only_copy_of_its_files() {
    let place = Place::up();
    let folder = place.data().join("project");
    let job = project(place.data(), "train").write(&folder).to_string_lossy().into_owned();
    let run = |script: &str| {
        fs::write(folder.join("work.sh"), script).expect("room");
        place.muster(&["run", &job])
    };
    let saved = || {
        let runs = fs::read_dir(place.data().join("runs/default/train/files")).expect("a folder");
        let read = |run: fs::DirEntry| fs::read_to_string(run.path().join("model.pt"));
        runs.flatten().map(read).collect::<Result<Vec<_>, _>>().expect("each run has its model")
    };
    let first = run("echo first > model.pt").ok();
    assert!(first.stderr.contains("`muster cp train/master-0:model.pt .`"), "{first:#?}");

    let second = run("true").ok();
    assert!(second.stderr.contains("wrote are now in"), "{second:#?}");
    assert!(!second.stderr.contains("muster cp"), "it wrote nothing: {second:#?}");
    assert_eq!(saved(), ["first\n"]);

    run("truncate -s 5G model.pt").ok();
    let uid = place.object("train")["metadata"]["uid"].clone();
    let refused = run("true");
    assert_eq!(refused.code, 3, "{refused:#?}");
    assert!(refused.stderr.contains("train is not replaced"), "{refused:#?}");
    assert_eq!(place.object("train")["metadata"]["uid"], uid);
    assert_eq!(saved(), ["first\n"]);
}

#[test]
fn running_a_program_again_saves_the_files_of_its_interrupted_run() {
    let place = Place::up();
    let folder = place.data().join("project");
    // The agent sees this folder, so only a manifest can have it sent. The annotation makes it a run of the program.
    let job =
        project(place.data(), "work").with("/metadata/annotations/muster.dev~1run", json!("work"));
    let job = job.write(&folder);
    fs::write(
        folder.join("work.sh"),
        "trap 'sleep 1; echo x > model.pt; exit' TERM; echo started; sleep 1000 & wait",
    )
    .expect("room");
    place.muster(&["run", "-d", &job.to_string_lossy()]).ok();
    place.wait_for_logs("work", "started", 1);
    place.muster(&["suspend", "work"]).ok();
    place.wait_for_phase("work", "Suspended");

    let mut command = place.command(&["run", "--name", "work", "--", "true"]);
    let again = Outcome::of(command.current_dir(&folder).output().expect("muster runs")).ok();
    let saved = again.stderr.lines().find_map(|line| line.split_once("wrote are now in "));
    let (_, saved) = saved.unwrap_or_else(|| panic!("{again:#?}"));
    assert_eq!(fs::read_to_string(Path::new(saved).join("model.pt")).expect("it was saved"), "x\n");
}

#[test]
fn a_copy_that_was_cut_off_is_made_again() {
    let place = Place::up();
    let folder = place.data().join("project");
    let job = project(place.data(), "cut").write(&folder);
    fs::write(folder.join("work.sh"), "echo here; sleep 100").expect("room");
    place.muster(&["run", "-d", &job.to_string_lossy()]).ok();
    place.wait_for_logs("cut", "here", 1);
    place.muster(&["suspend", "cut"]).ok();
    place.wait_for_phase("cut", "Suspended");
    // So it looks if the agent was killed when the copy was there, and nothing was noted of it yet.
    let uid = place.object("cut")["metadata"]["uid"].as_str().expect("a uid").to_owned();
    let noted = place.data().join("agent/folders").join(uid).join("name");
    fs::remove_file(noted).expect("it was noted");
    place.muster(&["resume", "cut"]).ok();
    place.wait_for_phase("cut", "Running");
    place.muster(&["delete", "cut"]).ok();
}

#[test]
fn another_member_has_the_folder_when_the_leader_is_gone() {
    let Some(mut machines) = Machines::start(3, 1) else { return };
    let folder = machines.shared().join("project");
    let job = project(machines.shared(), "kept").with("/spec/runPolicy/suspend", json!(true));
    let job = job.write(&folder);
    fs::write(folder.join("work.sh"), "echo here").expect("room");
    machines.muster(&["apply", "-f", &job.to_string_lossy()]).ok();
    for member in machines.coordinators() {
        let folders = machines.data(member).join("coordinator/folders/folders");
        until("each member has it", || fs::read_dir(&folders).ok()?.next().map(drop));
    }
    let leader = machines.leader(&[0, 1, 2]);
    machines.kill(leader);
    let other = (leader + 1) % 3;
    until("it is resumed", || (machines.from(other, &["resume", "kept"]).code == 0).then_some(()));
    until("it has succeeded", || {
        let logs = machines.from(other, &["logs", "kept"]);
        logs.stdout.contains("[master-0] here\n").then_some(())
    });
}

#[test]
fn a_node_evicts_old_folders_to_stay_within_its_disk_budget() {
    let mut place = Place::new();
    // The budget also covers environments, so this node must not share those of other tests.
    let environments = place.data().join("environments").to_string_lossy().into_owned();
    place.environment.push(("MUSTER_ENVIRONMENTS".into(), environments));
    place.flags = vec!["--disk-budget".into(), "2.5MB".into()];
    place.start(Role::Up);
    place.wait_until_ready();
    let folder = place.data().join("project");
    for name in ["a", "b", "c"] {
        let job = project(place.data(), name).write(&folder);
        fs::write(folder.join("work.sh"), "true").expect("room");
        fs::write(folder.join("weights"), name.repeat(1_000_000)).expect("room");
        place.muster(&["run", &job.to_string_lossy()]).ok();
    }
    let report = until("the oldest folder is evicted", || {
        let output = place.muster(&["disk", "-o", "json"]).ok().stdout;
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
