//! The list of runs, their numbers, and what is shown of their records.

use std::fs;

use muster_tests::{Job, Outcome};
use serde_json::{Value, json};

use super::Project;

const FIT: &str = "run --no-install --workspace private";

fn muster(project: &Project, line: &str) -> Outcome {
    let mut command = project.instance.command(&line.split(' ').collect::<Vec<_>>());
    Outcome::of(command.current_dir(&project.folder).output().unwrap())
}

fn row<'c>(comparison: &'c Value, name: &str) -> Option<&'c Value> {
    let mut rows = comparison["different"].as_array().unwrap().iter();
    rows.find(|row| row["name"] == name).map(|row| &row["values"])
}

#[test]
fn the_settings_in_files_are_listed_compared_and_fetched() {
    let project = Project::new("fit.sh", "echo step 1 loss 1");
    let muster = |line: &str| muster(&project, line).ok();
    let mut messages = Vec::new();
    for rate in ["0.1", "1e-5"] {
        project.write("params.yaml", &format!("epochs: 3\nopt:\n  lr: {rate}\n  token: a{rate}\n"));
        messages.push(muster(&format!("{FIT} -- sh fit.sh")).stderr);
    }
    assert!(messages[0].contains("folder:") && !messages[1].contains("folder:"), "{messages:#?}");

    let runs = muster("get runs fit --sort -opt.lr -o json").json();
    assert_eq!(runs["items"][0]["run"], "fit@1");
    assert_eq!(runs["items"][0]["settings"], json!({"params.yaml:opt.lr": 0.1}));
    let described = muster("describe fit@2 -o json").json();
    assert_eq!(described["run"]["settings"], json!({"params.yaml:opt.lr": 1e-5}));
    assert_eq!(described["run"]["command"], json!(["sh", "fit.sh"]));

    project.write("params.yaml", "epochs: 4\nopt:\n  lr: 0.1\n");
    let compared = muster("diff fit@1 -o json").json();
    assert_eq!(row(&compared, "params.yaml:epochs"), Some(&json!(["3", "4"])));
    assert_eq!(row(&compared, "params.yaml:opt.lr"), None);

    let refused = self::muster(&project, "cp code://fit old");
    assert!(refused.code == 3 && refused.stderr.contains("code://NAME@NUMBER"), "{refused:?}");
    muster("cp code://fit@1 old");
    let recorded = fs::read_to_string(project.folder.join("old/params.yaml")).unwrap();
    assert!(recorded.contains("lr: 0.1"), "{recorded}");

    muster("run --from fit@1");
    assert_eq!(muster("describe fit-repeat -o json").json()["run"]["repeats"], "fit@1");

    muster("run --name other --image busybox -- sh fit.sh");
    assert_eq!(row(&muster("diff fit@1 other -o json").json(), "image"), None);
}

#[test]
fn a_script_gets_the_runs_of_a_name_from_all_folders() {
    let project = Project::new("fit.sh", "");
    let other = project.folder.join("other");
    fs::create_dir(&other).unwrap();
    fs::write(other.join("fit.sh"), "").unwrap();
    for folder in [&project.folder, &other] {
        let mut run = project.instance.command(&["run", "--no-install", "--", "sh", "fit.sh"]);
        Outcome::of(run.current_dir(folder).output().unwrap()).ok();
    }
    assert_eq!(muster(&project, "get runs fit -o name").ok().stdout, "run/fit-2\nrun/fit\n");
    assert_eq!(muster(&project, "get runs fit").ok().stdout.lines().count(), 3);
}

#[test]
fn the_first_run_of_a_manifest_is_listed() {
    let project = Project::new("fit.sh", "");
    let manifest = Job::shell("once", 0, "true").write(&project.folder);
    project.run(&[&manifest.to_string_lossy()]).ok();
    let run = &muster(&project, "get runs -o json").ok().json()["items"][0];
    assert_eq!(run["run"], "once@1");
    // Its duration leaves out the wait for a node.
    assert!(run["startedMs"].as_u64() > run["createdMs"].as_u64(), "{run}");
}

#[test]
fn a_deleted_run_keeps_its_number_and_a_forgotten_data_set_is_noticed() {
    let project = Project::new("fit.sh", "cat /data/labels > model");
    let muster = |line: &str| muster(&project, line);
    let add_data_and_fit = |labels| {
        project.write("labels", labels);
        muster("data add set ./labels").ok();
        muster(&format!("{FIT} --volume set@1:/data -- sh fit.sh")).ok();
    };
    add_data_and_fit("old");
    muster("model add net fit:model").ok();
    let inputs = &muster("model show net -o json").ok().json()["origin"]["inputs"];
    assert_eq!((&inputs["run"], &inputs["image"]), (&json!("fit@1"), &Value::Null));

    muster("delete fit").ok();
    add_data_and_fit("old");
    let refused = muster("run --from fit@1");
    assert!(refused.code == 3 && refused.stderr.contains("fit@2"), "{refused:#?}");

    assert!(muster("data rm set --all --forget").ok().stderr.contains("fit@2"));
    add_data_and_fit("new");
    assert_eq!(muster("run --from fit@2").code, 2);
    assert!(row(&muster("diff fit@2 fit@3 -o json").ok().json(), "/data digest").is_some());
}
