//! The data of 0.6, which adds what runs in place have read and written, and findings.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use super::{
    changed_disks, changes, in_team, open_runs_of, read, released_file, restore_backup_of, run_in,
};

const VERSION: &str = "0.6";
/// The runs that overwrote one folder `model`, with the weights that each has written.
const WEIGHTS: [(&str, &str); 3] =
    [("train@1", "3.5000"), ("train@2", "2.3125"), ("train@4", "3.3896")];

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
            ("diff train@1 train@4", "diff.json"),
            ("model list", "models.json"),
            ("explain diverge", "explain-diverge.json"),
        ],
    ));
    assert_eq!(found, [""; 0], "{found:#?}");

    let runs = ["train@1", "train@2", "train@4", "diverge", "long"];
    let curves = runs.map(|run| in_team(&instance, &["curves", run, "--csv"]).stdout);
    assert_eq!(curves.concat(), read(released_file(VERSION, "curves.csv")));
}

#[test]
fn its_kept_copies_and_its_code_can_be_fetched() {
    let instance = open_runs_of(VERSION);
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    for (run, weights) in WEIGHTS {
        run_in(&instance, folder, &format!("cp {run}:model ./{run}"));
        let model = folder.join(run);
        assert_eq!(read(model.join("weights.txt")).trim(), weights, "{run}");
        assert!(read(model.join("a name.txt")).starts_with("Größe"), "{run}");
        assert_ne!(fs::metadata(model.join("predict.sh")).unwrap().permissions().mode() & 0o100, 0);
    }

    run_in(&instance, folder, "cp model://mean@1 mean");
    assert_eq!(read(folder.join("mean/weights.txt")).trim(), "2.3125");
    run_in(&instance, folder, "cp code://train@1 code");
    assert!(read(folder.join("code/lib/steps.py")).contains("weight + rate * (4 - weight)"));
    assert!(read(folder.join("code/conf/site.yaml")).contains("api_key: REDACTED"));
}

#[test]
fn its_backup_has_the_same_objects_runs_and_findings() {
    let instance = restore_backup_of(VERSION);

    let mut found = changes(
        &instance,
        VERSION,
        &[
            ("get runs", "runs.json"),
            ("model list", "models.json"),
            ("explain diverge", "explain-diverge.json"),
        ],
    );
    // A backup holds no files, and settings are read from the recorded code.
    found.retain(|difference| !difference.contains("].settings."));
    let lost_files = [".missing: false is now true", ".log\" is now null"];
    found.retain(|difference| !lost_files.iter().any(|end| difference.ends_with(end)));
    assert_eq!(found, [""; 0], "{found:#?}");
}

#[test]
#[ignore = "verify: needs Python 3.11 or newer"]
fn its_runs_can_be_repeated_and_its_suspended_job_continues() {
    let instance = open_runs_of(VERSION);
    for (run, weights) in [WEIGHTS[0], WEIGHTS[2]] {
        let folder = tempfile::tempdir().unwrap();
        run_in(&instance, folder.path(), &format!("run --from {run} --name again --no-install"));
        run_in(&instance, folder.path(), "cp again:model model");
        assert_eq!(read(folder.path().join("model/weights.txt")).trim(), weights, "{run}");
    }

    in_team(&instance, &["resume", "long"]);
    in_team(&instance, &["wait", "long", "--timeout", "120s"]);
    assert!(in_team(&instance, &["logs", "long"]).stdout.contains("starts at 10,"));
    assert!(in_team(&instance, &["curves", "long", "--csv"]).stdout.contains(",loss,step,11,"));
}

#[test]
fn the_numbers_of_its_runs_are_not_given_again() {
    let instance = open_runs_of(VERSION);
    in_team(&instance, &["delete", "train"]);
    let folder = tempfile::tempdir().unwrap();
    run_in(&instance, folder.path(), "run --name train --no-install -- true");
    let runs = in_team(&instance, &["get", "runs", "-o", "json"]).json();
    assert_eq!(runs["items"][0]["run"], "train@5");
}
