//! Folders that are too deep cost only themselves.

use std::fs;
use std::process::Command;

use muster_tests::{Outcome, has_programs, until};

use super::Project;

const NEST: &str = "import os, sys
open('model.pt', 'w').write(sys.argv[3])
for _ in range(int(sys.argv[2])): os.mkdir(sys.argv[1]); os.chdir(sys.argv[1])";

fn muster(project: &Project, line: &str) -> Outcome {
    let mut command = project.instance.command(&line.split(' ').collect::<Vec<_>>());
    Outcome::of(command.current_dir(&project.folder).output().unwrap())
}

#[test]
fn a_node_measures_and_deletes_the_deep_folders_of_a_job() {
    if !has_programs(&["python3"]) {
        return;
    }
    let project = Project::new("nest.py", NEST);
    muster(&project, "run --no-install --workspace private -- python3 nest.py d 12000 good").ok();
    muster(&project, "disk --cluster").ok();

    let copied = muster(&project, "cp job://nest ../all");
    assert!(copied.stderr.contains("too deep"), "{copied:#?}");
    assert_eq!(fs::read_to_string(project.folder.join("../all/model.pt")).unwrap(), "good");

    let folders = project.instance.data().join("agent/folders");
    assert_ne!(fs::read_dir(&folders).unwrap().count(), 0);
    muster(&project, "delete nest").ok();
    until("the job's folder is gone", || {
        fs::read_dir(&folders).unwrap().next().is_none().then_some(())
    });
    muster(&project, "run --no-install -- true").ok();
}

#[test]
fn a_project_with_a_path_that_is_too_long_keeps_its_outputs() {
    if !has_programs(&["python3"]) {
        return;
    }
    let project = Project::new("nest.py", NEST);
    let name = "d".repeat(20);
    let mut nest = Command::new("python3");
    nest.args(["nest.py", &name, "300", "old"]).current_dir(&project.folder);
    Outcome::of(nest.output().unwrap()).ok();

    for weights in ["first", "second"] {
        muster(&project, &format!("run --no-install -- python3 nest.py d 0 {weights}")).ok();
    }
    muster(&project, "cp nest@1:model.pt ../first").ok();
    assert_eq!(fs::read_to_string(project.folder.join("../first")).unwrap(), "first");
    muster(&project, "run --no-install --workspace private -- python3 nest.py d 0 third").ok();

    let refused = muster(&project, &format!("data add deep {name}"));
    assert!(refused.stderr.contains("128 folders or 3000 bytes deep"), "{refused:#?}");
}
