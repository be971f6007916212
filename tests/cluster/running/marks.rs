//! Marks and notes of runs, and the deletions that leave marked runs alone.

use muster_tests::{Outcome, until};
use serde_json::json;

use super::Project;

fn muster(project: &Project, words: &[&str]) -> Outcome {
    let mut command = project.instance.command(words);
    Outcome::of(command.current_dir(&project.folder).output().unwrap())
}

/// Returns the runs that the cluster keeps, the oldest first.
fn kept(project: &Project) -> Vec<String> {
    let list = muster(project, &["get", "runs", "-o", "json"]).ok().json();
    let runs = list["items"].as_array().unwrap().iter().rev();
    runs.filter_map(|run| Some(run["run"].as_str()?.to_owned())).collect()
}

#[test]
fn no_bulk_deletion_takes_a_marked_run_or_the_source_of_a_model() {
    let project = Project::new("fit.sh", "echo $1 > model.pt");
    let muster = |line: &str| muster(&project, &Vec::from_iter(line.split(' '))).ok();
    let fit = |weights: &str| muster(&format!("run --no-install -- sh fit.sh {weights}"));
    fit("registered");
    muster("model add paper fit:model.pt");
    fit("best");
    assert_eq!(muster("mark fit").stdout, "fit@2 marked\n");
    fit("poor");
    muster("data add weights fit:model.pt");
    fit("last");

    let pruned = muster("disk prune fit --outputs");
    assert!(pruned.stderr.contains("kept 2 runs with a mark"), "{pruned:#?}");
    assert_eq!(kept(&project), ["fit@1", "fit@2", "fit@4"]);
    let deleted = muster("delete --all --earlier-runs");
    assert!(deleted.stderr.contains("kept 2 marked runs"), "{deleted:#?}");
    assert_eq!(kept(&project), ["fit@1", "fit@2"]);

    let deleted = muster("delete --all --earlier-runs");
    assert!(deleted.stderr.starts_with("kept 2 marked runs"), "{deleted:#?}");
    assert!(!deleted.stderr.contains("nothing found"), "{deleted:#?}");

    muster("mark fit@1 --remove");
    muster("retention --jobs 1s --outputs 1s");
    until("the run without a mark has expired", || (kept(&project) == ["fit@2"]).then_some(()));
    muster("cp fit@2:model.pt best.pt");
    assert_eq!(std::fs::read_to_string(project.folder.join("best.pt")).unwrap(), "best\n");
    muster("delete fit@2");
    assert_eq!(kept(&project), [] as [String; 0]);
}

#[test]
fn a_note_stays_with_its_run_and_is_shown_as_text() {
    let project = Project::new("fit.sh", "");
    let muster = |words: &[&str]| muster(&project, words);
    let fit = || muster(&["run", "--no-install", "--", "sh", "fit.sh"]).ok();
    fit();
    let note = "--lr was\n\u{1b}[31mtoo high";
    let reply = muster(&["note", "fit", "-o", "json", "--", note]).ok().json();
    assert_eq!(reply, json!({"run": "fit@1", "isMarked": false, "note": note}));
    fit();

    let runs = muster(&["get", "runs", "-o", "json"]).ok().json();
    assert_eq!(
        [&runs["items"][0]["note"], &runs["items"][1]["note"]],
        [&json!(null), &json!(note)]
    );
    for words in [&["get", "runs"], &["describe", "fit@1"]] {
        let shown = muster(words).ok().stdout;
        assert!(shown.contains("too high") && !shown.contains('\u{1b}'), "{shown}");
    }

    let refused = muster(&["note", "fit@1", &"x".repeat(1001)]);
    assert!(refused.code != 0 && refused.stderr.contains("at most 1000"), "{refused:#?}");
    assert_eq!(muster(&["note", "fit@1", ""]).ok().stdout, "fit@1 has no note\n");
    assert!(!muster(&["get", "runs"]).ok().stdout.contains("NOTE"));
}
