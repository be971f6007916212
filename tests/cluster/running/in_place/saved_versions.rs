//! What Muster starts neither overwrites results, nor continues from those of other runs.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;

use muster_tests::until;
use serde_json::Value;

use super::one_list::{project_with_link, read, run, wrote};
use super::{Project, fetch, finish, muster, start_until};

fn logs_of_only_run(project: &Project) -> std::path::PathBuf {
    let mut logs = fs::read_dir(project.instance.data().join("agent/logs")).unwrap();
    logs.next().unwrap().unwrap().path()
}

#[test]
fn every_version_that_a_restart_overwrites_is_saved() {
    const PATHS: [&str; 4] = ["best.pt", "out/linked.pt", ".hidden/best.pt", "../models/best.pt"];
    let Some(project) = project_with_link() else { return };
    let script = "import os, sys
open('starts.log', 'a').write('x')
start = os.path.getsize('starts.log')
for path in sys.argv[1:]:
    os.makedirs(os.path.dirname(path) or '.', exist_ok=True)
    open(path, 'w').write(str(start))
if start < 5: os.kill(os.getpid(), 9)";
    project.write("fit.py", script);
    run(&project, "", &format!("python3 fit.py {}", PATHS.join(" ")));

    let models = project.folder.join("../models").canonicalize().unwrap();
    let outside = format!("outside-folder{}/best.pt", models.display());
    for start in 1..5 {
        muster(&project, &format!("cp fit:.muster-saved/before-{} ../{start}", start + 1)).ok();
        for place in PATHS[..3].iter().chain([&&*outside]) {
            assert_eq!(read(&project, &format!("../{start}/{place}")), Some(start.to_string()));
        }
    }
    assert_eq!(fetch(&project, "fit:best.pt").unwrap(), "5");
    assert!(wrote(&project, "fit").contains(&".muster-saved/before-2 onlyCopy".to_owned()));
    assert!(!project.folder.join(".muster-saved").exists());
}

#[test]
fn a_job_whose_files_cannot_be_saved_fails_although_it_asks_for_restarts() {
    let project = Project::new("fit.sh", "echo x >>model; truncate -s 8T huge; kill -9 $$");
    let failed = muster(&project, "run --no-install --max-restarts 3 -- sh fit.sh");
    assert!(failed.code == 1 && failed.stderr.contains("cannot be saved first"), "{failed:#?}");
    assert_eq!(read(&project, "model").unwrap(), "x\n");
}

#[test]
fn a_restart_does_not_continue_from_the_checkpoint_of_an_earlier_run() {
    let Some(project) = project_with_link() else { return };
    let script = "import os, sys
name, killed = sys.argv[1:3]
if '--resume' in sys.argv: sys.exit(print('continues', open('out/last.pt').read()))
if killed != 'before': open('out/last.pt', 'w').write(name)
if killed != 'never': os.kill(os.getpid(), 9)";
    project.write("fit.py", script);
    let fit = |rest: &str| {
        muster(
            &project,
            &format!("run --no-install --restart-args=--resume -- python3 fit.py {rest}"),
        )
    };
    fit("first never").ok();

    let refused = fit("second before");
    assert!(refused.code == 1 && !refused.stdout.contains("continues"), "{refused:#?}");
    let printed = refused.stdout + &refused.stderr;
    assert!(printed.contains("out/last.pt, which fit@1 has written"), "{printed}");
    assert!(fit("third after").ok().stdout.contains("continues third"));
}

#[test]
fn a_file_that_is_overwritten_by_hand_is_not_taken_for_the_runs() {
    let Some(project) = super::project() else { return };
    start_until(&project, "during", "best.pt", "end");
    let model = project.folder.join("out/best.pt");
    let modified = || model.metadata().unwrap().modified().unwrap();
    let trained = modified();
    until("the clock of files has advanced", || {
        project.write("out/best.pt", "a quick test by hand");
        (modified() > trained).then_some(())
    });
    finish(&project, "during", "end");
    assert_eq!(fetch(&project, "during:out/best.pt"), None);
    let all = muster(&project, "cp job://during ../all");
    assert!(all.code != 0 && all.stderr.contains("out/best.pt"), "{all:#?}");
    assert!(read(&project, "../all/metrics.json").is_some());

    super::train(&project, "after", "after best.pt");
    wrote(&project, "after");
    let trained = modified();
    project.write("out/best.pt", "other 1");
    fs::File::open(&model).unwrap().set_modified(trained).unwrap();
    assert!(wrote(&project, "after").contains(&"out/best.pt onlyCopy".to_owned()));
    muster(&project, "cp after:out ../after").ok();
    assert_eq!(read(&project, "../after/best.pt").unwrap(), "after 1");
}

#[test]
fn a_file_that_the_runs_own_child_changes_is_delivered() {
    let Some(project) = project_with_link() else { return };
    let script = "import os, pathlib
open('model.pt', 'w').write('weights')
open('report.txt', 'w').write('draft')
closed = os.path.getmtime('report.txt')
while os.path.getmtime('report.txt') == closed:
    os.system('printf final > report.txt')
pathlib.Path('model.pt').touch()";
    project.write("fit.py", script);
    run(&project, "", "python3 fit.py");
    assert_eq!(wrote(&project, "fit").iter().filter(|it| it.ends_with(" kept")).count(), 2);
    assert_eq!(fetch(&project, "fit@1:report.txt").unwrap(), "final");
    assert_eq!(fetch(&project, "fit@1:model.pt").unwrap(), "weights");
}

#[test]
fn an_output_without_a_copy_is_not_lost_by_a_change_of_its_mode() {
    let project = Project::new("fit.sh", "truncate -s 5G large.pt");
    run(&project, "", "sh fit.sh");
    assert_eq!(wrote(&project, "fit"), ["large.pt onlyFolder"]);
    let file = project.folder.join("large.pt");
    fs::set_permissions(file, fs::Permissions::from_mode(0o400)).unwrap();
    assert_eq!(wrote(&project, "fit"), ["large.pt onlyFolder"]);
}

#[test]
fn a_restarted_run_may_evaluate_the_model_of_an_earlier_one() {
    let Some(project) = project_with_link() else { return };
    let script = "import os, sys
model = sys.argv[1] + '.pt'
is_restart = os.path.exists(model)
open(model, 'w').write(sys.argv[1])
if sys.argv[1] == 'second' and not is_restart: os.kill(os.getpid(), 9)
print('compares with', open('baseline.pt').read())";
    project.write("fit.py", script);
    run(&project, "", "python3 fit.py baseline");
    assert!(run(&project, "", "python3 fit.py second").contains("compares with baseline"));
}

#[test]
fn outputs_that_could_not_be_saved_are_saved_before_the_next_run() {
    for obstacle in ["kept-1", ".outputs.json.new/entry"] {
        let script = "echo $1 > model; touch .ready; until [ -e .go ]; do sleep 0.01; done";
        let project = Project::new("fit.sh", script);
        run(&project, "-d", "sh fit.sh first");
        until("it runs", || project.folder.join(".ready").exists().then_some(()));
        // It lets the copies or the list fail, as a full disk does.
        let obstacle = logs_of_only_run(&project).join(obstacle);
        fs::create_dir_all(obstacle.parent().unwrap()).unwrap();
        fs::write(&obstacle, "").unwrap();
        project.write(".go", "");
        muster(&project, "wait fit").ok();
        assert_eq!(wrote(&project, "fit"), ["model onlyFolder"]);

        fs::remove_file(&obstacle).unwrap();
        let _ = fs::remove_dir(obstacle.parent().unwrap());
        run(&project, "", "sh fit.sh second");
        assert_eq!(fetch(&project, "fit@1:model").unwrap(), "first\n");
    }
}

#[test]
fn a_name_that_is_not_utf_8_is_kept() {
    let project = Project::new("fit.sh", r"echo $1 > $(printf 'r\351sultat')");
    for weights in ["first", "second"] {
        run(&project, "", &format!("sh fit.sh {weights}"));
    }
    muster(&project, "cp job://fit@1 ../all").ok();
    let copy = project.folder.join("../all").join(OsStr::from_bytes(b"r\xe9sultat"));
    assert_eq!(fs::read_to_string(copy).unwrap(), "first\n");
}

#[test]
#[ignore = "verify: writes many files"]
fn all_of_many_files_are_delivered_after_they_were_overwritten() {
    let script = "mkdir -p shards; for n in $(seq 6000); do echo $1 > shards/$n; done";
    let project = Project::new("prepare.sh", script);
    for text in ["first", "second"] {
        run(&project, "", &format!("sh prepare.sh {text}"));
    }
    for (number, text) in [(1, "first\n"), (2, "second\n")] {
        muster(&project, &format!("cp job://prepare@{number} ../{number}")).ok();
        let shards = fs::read_dir(project.folder.join(format!("../{number}/shards"))).unwrap();
        let texts = shards.map(|entry| fs::read_to_string(entry.unwrap().path()).unwrap());
        assert_eq!(texts.filter(|found| found == text).count(), 6000);
    }
}

#[test]
fn a_folder_that_the_list_only_counts_is_delivered_whole_or_not_at_all() {
    let project = Project::new("prepare.sh", "mkdir shards; echo 1 | tee shards/a >shards/b");
    run(&project, "", "sh prepare.sh");
    wrote(&project, "prepare");
    let file = logs_of_only_run(&project).join("outputs.json");
    let mut list: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    list["outputs"] = serde_json::json!([{
        "path": "shards", "files": 2, "size": 4, "modifiedNs": list["ended_ns"],
        "writer": "OnlyRun", "isKept": false,
    }]);
    fs::write(file, list.to_string()).unwrap();

    project.write("shards/README", "added");
    muster(&project, "cp job://prepare ../all").ok();
    assert_eq!(fs::read_dir(project.folder.join("../all/shards")).unwrap().count(), 2);
    muster(&project, "cp prepare:shards ../plain").ok();
    assert_eq!(fs::read_dir(project.folder.join("../plain")).unwrap().count(), 3);

    project.write("shards/a", "edited");
    for address in ["job://prepare", "prepare:shards"] {
        assert_ne!(muster(&project, &format!("cp {address} ../broken")).code, 0, "{address}");
    }
}
