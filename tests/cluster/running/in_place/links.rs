//! The links that a run makes, and those through which it writes.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use super::one_list::{mounted, project_with_link, read, run, wrote};
use super::{Project, fetch, finish, muster, start_until, train};

#[test]
fn a_link_that_a_run_has_made_leads_to_its_own_files() {
    let Some(project) = project_with_link() else { return };
    let script = "mkdir out/step$1; printf $1 > out/step$1/net.pt
        ln -sfn step$1 out/latest; ln -sf $PWD/out/step$1/net.pt last.pt; ln -sf fit.sh script";
    project.write("fit.sh", script);
    run(&project, "", "sh fit.sh 1");
    run(&project, "", "sh fit.sh 2");

    let listed = ["last.pt onlyCopy", "out/latest onlyCopy", "out/step1/net.pt kept"];
    assert_eq!(wrote(&project, "fit@1"), listed);
    muster(&project, "cp job://fit@1 ../all").ok();
    for path in ["last.pt", "out/latest/net.pt"] {
        assert_eq!(fetch(&project, &format!("fit@1:{path}")).unwrap(), "1");
        assert_eq!(mounted(&project, &format!("job://fit@1/{path}")).unwrap(), "1");
        assert_eq!(read(&project, &format!("../all/{path}")).unwrap(), "1");
    }
    let link = fs::read_link(project.folder.join("../all/out/latest")).unwrap();
    assert_eq!(link, Path::new("step1"));
}

#[test]
fn every_link_to_an_output_names_it() {
    let Some(project) = project_with_link() else { return };
    symlink("../disk", project.folder.join("results")).unwrap();
    symlink("../disk/net.pt", project.folder.join("best.pt")).unwrap();
    for weights in ["first", "second"] {
        run(&project, "", &format!("python3 save.py {weights} results/net.pt"));
    }
    for path in ["out/net.pt", "results/net.pt", "best.pt"] {
        assert_eq!(fetch(&project, &format!("save@1:{path}")).unwrap(), "first", "{path}");
    }
}

#[test]
fn outputs_are_copied_through_a_link_to_another_file_system() {
    let script = "mkdir -p out/deep; printf $1 > out/deep/net.pt; ln -sf deep/net.pt out/last.pt";
    let project = Project::new("fit.sh", script);
    fs::create_dir(project.folder.join("out")).unwrap();
    run(&project, "", "sh fit.sh first");

    let disk = tempfile::tempdir_in("/dev/shm").unwrap();
    fs::remove_dir_all(project.folder.join("out")).unwrap();
    symlink(disk.path(), project.folder.join("out")).unwrap();
    muster(&project, "cp job://fit .").ok();
    assert_eq!(fs::read_to_string(disk.path().join("last.pt")).unwrap(), "first");
    assert_eq!(fs::read_dir(disk.path()).unwrap().count(), 2);
}

#[test]
fn a_link_to_shared_memory_works_and_what_python_writes_there_is_observed() {
    let Some(project) = super::project() else { return };
    let disk = tempfile::tempdir_in("/dev/shm").unwrap();
    symlink(disk.path(), project.folder.join("out")).unwrap();
    start_until(&project, "slow", "best.pt", "end");
    train(&project, "quick", "quick best.pt");
    finish(&project, "slow", "end");
    assert_eq!(fs::read_to_string(disk.path().join("best.pt")).unwrap(), "quick 1");
    assert_eq!(fetch(&project, "slow@1:out/best.pt"), None);
    assert_eq!(fetch(&project, "quick@1:out/best.pt").unwrap(), "quick 1");
}

#[test]
fn a_run_names_the_caches_and_secrets_that_it_has_written_through_a_link() {
    let Some(project) = project_with_link() else { return };
    fs::create_dir(project.folder.join("out/cache")).unwrap();
    let printed = run(&project, "", "python3 save.py 1 out/net.pt out/cache/rows out/vocab.key");
    let warning = printed.lines().find(|line| line.contains("possible secrets")).unwrap();
    assert!(warning.contains("out/cache/rows") && warning.contains("out/vocab.key"), "{warning}");
    assert_eq!(wrote(&project, "save"), ["out/net.pt kept"]);
}

#[test]
fn a_copy_of_a_linked_directory_names_the_run_of_a_leftover_file() {
    let Some(project) = project_with_link() else { return };
    for (name, options) in [("shared", ""), ("private", "--workspace private")] {
        let options = format!("--name {name} {options}");
        run(&project, &options, "python3 save.py first out/log out/best.pt");
        run(&project, &options, "python3 save.py second out/log");
        muster(&project, &format!("cp {name}@2:out ../{name}-own")).ok();
        assert_eq!(read(&project, &format!("../{name}-own/log")).unwrap(), "second");
        assert_eq!(read(&project, &format!("../{name}-own/best.pt")), None);
        let copied = muster(&project, &format!("cp {name}:out ../{name}")).ok();
        let warning = format!("other runs: {name}@1 (out/best.pt)");
        assert!(copied.stderr.contains(&warning), "{copied:#?}");
        assert_eq!(fetch(&project, &format!("{name}@2:out/best.pt")), None);
    }
}
