//! The data of 0.5, which adds earlier runs, recorded code, data sets and the outputs of jobs.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use muster_tests::{Instance, Role, skip, until};

use super::{
    changed_objects, changed_output, in_team, is_of_another_place, open_data_of, released_file,
    run_in,
};

const VERSION: &str = "0.5";
const FAILED_COPY: &str = ".state: \"Complete\" is now \"Failed\"";
/// 0.5 cut the end of an interrupted run to whole seconds, took the submission of a run for its
/// start, named images that no run used, and did not say that the code of a run in place may have
/// been edited.
const CORRECTIONS: [&str; 14] = [
    "runs.json.items[1].endedMs: 1798824125000 is now 1798824125493",
    "runs.json.items[1].startedMs: 1798824123044 is now 1798824123260",
    "runs.json.items[1].durationMs: 1956 is now 2233",
    "runs.json.items[2].startedMs: 1798824116880 is now 1798824117130",
    "runs.json.items[2].durationMs: 341 is now 91",
    "runs.json.items[3].startedMs: 1798824114780 is now 1798824114940",
    "runs.json.items[3].durationMs: 1165 is now 1005",
    "runs.json.items[4].startedMs: 1798824112269 is now 1798824112439",
    "runs.json.items[4].durationMs: 1825 is now 1655",
    "runs.json.items[5].startedMs: 1798824108706 is now 1798824109046",
    "runs.json.items[5].durationMs: 2596 is now 2256",
    "diff.json.equal[4].values[0]: \"pytorch/pytorch:latest\" is now \"none\"",
    "diff.json.equal[4].values[1]: \"pytorch/pytorch:latest\" is now \"none\"",
    "diff.json.notes: [] is now [\"not recorded: any edits between the submission of train@2 and \
     its end\"]",
];

fn open() -> Instance {
    open_data_of(VERSION, &["--node-name", "node-1", "--capacity", "cpu=8,nvidia.com/gpu=2"])
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap()
}

/// Compares the objects and the output of commands with what 0.5 showed.
fn changes(instance: &Instance, commands: &[(&str, &str)]) -> Vec<String> {
    let mut found = changed_objects(instance, VERSION);
    for (command, file) in commands {
        found.extend(changed_output(instance, VERSION, command, file));
    }
    found.retain(|difference| !is_of_another_place(instance, difference));
    found.retain(|difference| !CORRECTIONS.contains(&difference.as_str()));
    found
}

#[test]
fn it_opens_whole() {
    let instance = open();
    instance.wait_for_node();
    let mut disk = super::in_team(&instance, &["disk", "list", "--cluster", "-o", "json"]).json();
    // Since 0.6, data sets are listed too.
    disk[0]["data"].as_array_mut().unwrap().retain(|item| item["kind"] != "data-set");
    let released = super::read_json(&super::released_file(VERSION, "disk.json"));
    let mut found = Vec::new();
    super::differences("disk.json", &released, &disk, &mut found);
    // Sizes depend on the file system.
    found.retain(|difference| difference.contains(".data") && !difference.contains(".size:"));
    found.extend(changes(
        &instance,
        &[
            ("get runs", "runs.json"),
            ("diff train@1 train@2", "diff.json"),
            ("model list", "models.json"),
            ("describe prepare", "describe-prepare.json"),
            ("checkpoints ls long", "checkpoints.json"),
        ],
    ));
    // A leader that starts before the node has connected reports its copies as failed for a moment.
    found.retain(|difference| !difference.ends_with(FAILED_COPY));
    assert_eq!(found, [""; 0], "{found:#?}");
    until("the data sets are complete, and listed as in 0.5", || {
        changes(&instance, &[("data list", "data-sets.json")]).is_empty().then_some(())
    });

    let runs = ["train@1", "train@2", "train@3"];
    let curves = runs.map(|run| in_team(&instance, &["curves", run, "--csv"]).stdout);
    assert_eq!(curves.concat(), read(released_file(VERSION, "curves.csv")));
    for (run, weight) in runs.into_iter().zip(["2.9062", "3.8135", "4.9951"]) {
        assert!(in_team(&instance, &["logs", run]).stdout.contains(weight), "{run}");
    }
    let trials = in_team(&instance, &["experiment", "export", "rates"]).stdout;
    assert_eq!(trials, read(released_file(VERSION, "trials.csv")));
}

#[test]
fn its_files_can_be_fetched() {
    let instance = open();
    instance.wait_for_node();
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    for line in [
        "cp rates:model best",
        "cp model://mean@first first",
        "cp data://points@1 one",
        "cp data://points@clean two",
        "cp job://prepare prepared",
    ] {
        run_in(&instance, folder, line);
    }

    for (file, text) in [
        ("best/weights.txt", "3.0000"),
        ("first/weights.txt", "2.9062"),
        ("one/b.txt", "6"),
        ("two/b.txt", "14"),
        ("prepared/shards/part-0.txt", "shard of rank 0"),
        ("prepared/shards/part-1.txt", "shard of rank 1"),
        ("prepared/shards/a name.txt", "Größe"),
        ("prepared/private-tmp/worker-0/report/summary.txt", "summary"),
    ] {
        assert_eq!(read(folder.join(file)).trim(), text, "{file}");
    }
    let prepared = folder.join("prepared");
    assert_eq!(fs::read_link(prepared.join("shards/latest")).unwrap(), Path::new("part-0.txt"));
    assert_ne!(fs::metadata(prepared.join("tool.sh")).unwrap().permissions().mode() & 0o100, 0);

    // Version 3 was removed, and its number is not used again.
    assert_eq!(run_in(&instance, folder, "data add points best -o json").json()["number"], 4);
}

#[test]
fn its_backup_has_the_same_objects_runs_and_checkpoints() {
    let mut instance = Instance::new();
    instance.muster(&["restore", &released_file(VERSION, "state.backup").to_string_lossy()]).ok();
    instance.start(Role::Coordinator);
    instance.wait_until_ready();

    let mut found = changes(
        &instance,
        &[
            ("get runs", "runs.json"),
            ("data list", "data-sets.json"),
            ("model list", "models.json"),
            ("checkpoints ls long", "checkpoints.json"),
        ],
    );
    // A backup holds no files, and no node has connected to the restored cluster.
    let lost_files = [".missing: false is now true", FAILED_COPY, ".log\" is now null"];
    found.retain(|difference| !lost_files.iter().any(|end| difference.ends_with(end)));
    assert_eq!(found, [""; 0], "{found:#?}");
}

#[test]
#[ignore = "verify: needs root to mount the data sets"]
fn its_runs_can_be_repeated_and_its_suspended_job_continues() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "mounting the data sets needs root");
    }
    let instance = open();
    for (run, weights) in [("train@1", "2.9062"), ("train@2", "3.8135")] {
        let folder = tempfile::tempdir().unwrap();
        run_in(&instance, folder.path(), &format!("run --from {run} --name again --no-install"));
        run_in(&instance, folder.path(), "cp again:model model");
        assert_eq!(read(folder.path().join("model/weights.txt")).trim(), weights, "{run}");
    }

    in_team(&instance, &["resume", "long"]);
    in_team(&instance, &["wait", "later", "--timeout", "120s"]);
    let logs = in_team(&instance, &["logs", "long"]).stdout;
    assert_eq!(logs.matches("resumed at 3: 3, own file kept, data 1 2 3").count(), 2, "{logs}");
    let logs = in_team(&instance, &["logs", "later"]).stdout;
    assert!(logs.contains("shard of rank 0") && logs.contains("shard of rank 1"), "{logs}");
}
