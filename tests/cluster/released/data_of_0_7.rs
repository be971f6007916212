//! The data of 0.7, which adds marks, notes, parsed settings, and outputs outside a run's folder.

use muster_tests::until;

use super::{
    changed_disks, changed_output, changes, in_team, open_runs_of, read, released_file,
    restore_backup_of, run_in,
};

const VERSION: &str = "0.7";
/// The runs that overwrote each other's files, with the weights that each has written.
const WEIGHTS: [(&str, &str); 3] =
    [("train@1", "3.5000"), ("train@2", "2.3125"), ("train@3", "5.9766")];

#[test]
fn it_opens_whole() {
    let instance = open_runs_of(VERSION);
    let mut found = changed_disks(&instance, VERSION);
    found.extend(changes(
        &instance,
        VERSION,
        &[
            ("get runs", "runs.json"),
            ("describe train@1", "describe-train-1.json"),
            ("diff train@1 train@3", "diff.json"),
            ("model list", "models.json"),
            ("pipeline artifacts first", "artifacts.json"),
            ("checkpoints ls long", "checkpoints.json"),
        ],
    ));
    // The project's folder is left out, so its link `latest` exists only as a copy.
    found.retain(|difference| {
        !difference.ends_with(".wrote[1].custody: \"kept\" is now \"onlyCopy\"")
    });
    assert_eq!(found, [""; 0], "{found:#?}");
    until("the node has reported its data sets", || {
        changed_output(&instance, VERSION, "data list", "data-sets.json").is_empty().then_some(())
    });

    let runs = ["train@1", "train@2", "train@3", "long"];
    let curves = runs.map(|run| in_team(&instance, &["curves", run, "--csv"]).stdout);
    assert_eq!(curves.concat(), read(released_file(VERSION, "curves.csv")));
}

#[test]
fn its_kept_copies_can_be_fetched_and_the_numbers_of_its_runs_go_on() {
    let instance = open_runs_of(VERSION);
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    for (run, weights) in WEIGHTS {
        let paths =
            ["model/weights.txt", "linked/best.txt", "/srv/muster-release/results/score.txt"];
        for (index, path) in paths.into_iter().enumerate() {
            let copy = format!("{run}-{index}");
            run_in(&instance, folder, &format!("cp {run}:{path} ./{copy}"));
            assert_eq!(read(folder.join(copy)).trim(), weights, "{run}:{path}");
        }
    }
    run_in(&instance, folder, "cp model://mean@good mean");
    assert_eq!(read(folder.join("mean/weights.txt")).trim(), "2.3125");
    in_team(&instance, &["model", "add", "pinned", "checkpoint://long:best"]);

    in_team(&instance, &["delete", "train"]);
    run_in(&instance, folder, "run --name train --no-install -- true");
    let runs = in_team(&instance, &["get", "runs", "-o", "json"]).json();
    assert_eq!(runs["items"][0]["run"], "train@4");
}

#[test]
fn its_backup_has_the_same_objects_runs_marks_and_pins() {
    let instance = restore_backup_of(VERSION);
    let commands = [("get runs", "runs.json"), ("checkpoints ls long", "checkpoints.json")];
    let mut found = changes(&instance, VERSION, &commands);
    // A backup holds no files, and some settings are read from the recorded code.
    found.retain(|difference| !difference.contains("].settings.params.json:"));
    found.retain(|difference| !difference.ends_with(".log\" is now null"));
    assert_eq!(found, [""; 0], "{found:#?}");
}

#[test]
#[ignore = "verify: needs Python 3.11 or newer"]
fn its_runs_can_be_repeated_and_its_suspended_job_continues() {
    let instance = open_runs_of(VERSION);
    let folder = tempfile::tempdir().unwrap();
    // The run wrote its score outside the project, where a repetition cannot write.
    let repeat = "run --from train@1 --name again --no-install -- --results results";
    run_in(&instance, folder.path(), repeat);
    run_in(&instance, folder.path(), "cp again:model model");
    assert_eq!(read(folder.path().join("model/weights.txt")).trim(), WEIGHTS[0].1);

    in_team(&instance, &["resume", "long"]);
    in_team(&instance, &["wait", "long", "--timeout", "120s"]);
    let logs = in_team(&instance, &["logs", "long"]).stdout;
    assert!(logs.contains("resumed at 5: state 5, secret of 20 letters"), "{logs}");
}
