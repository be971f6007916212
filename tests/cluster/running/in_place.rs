//! What a run in the user's folder has read and written.

mod histories;
mod links;
mod one_list;
mod outside;
mod readers;
mod saved_versions;

use std::fs;

use muster_tests::{Job, Outcome, Role, has_programs, until};
use serde_json::{Value, json};

use super::Project;

/// Waits while `.hold-read-NAME` exists before it reads, and likewise before it ends.
const TRAIN: &str = r#"
import json, os, sys, time
name = sys.argv[1]
def wait(step):
    open(f".at-{step}-{name}", "w").close()
    while os.path.exists(f".hold-{step}-{name}"):
        time.sleep(0.01)
wait("read")
rate = json.load(open(sys.argv[3] if sys.argv[3:] else "config.json"))["lr"]
os.makedirs("out", exist_ok=True)
open(f"out/{sys.argv[2]}", "w").write(f"{name} {rate}")
json.dump({"loss": rate}, open("metrics.json", "w"))
wait("end")
"#;

fn project() -> Option<Project> {
    let project = has_programs(&["python3"]).then(|| Project::new("train.py", TRAIN))?;
    set_rate(&project, 1);
    Some(project)
}

fn set_rate(project: &Project, rate: u32) {
    project.write("config.json", &json!({"lr": rate}).to_string());
}

fn muster(project: &Project, line: &str) -> Outcome {
    let mut command = project.instance.command(&line.split(' ').collect::<Vec<_>>());
    Outcome::of(command.current_dir(&project.folder).output().unwrap())
}

fn train(project: &Project, name: &str, rest: &str) -> Outcome {
    muster(project, &format!("run --no-install --name {name} -- python3 train.py {rest}")).ok()
}

/// Starts a run, and returns when it waits before a step.
fn start_until(project: &Project, name: &str, model: &str, step: &str) {
    project.write(&format!(".hold-{step}-{name}"), "");
    let options = format!("-d --no-install --name {name}");
    muster(project, &format!("run {options} -- python3 train.py {name} {model}")).ok();
    let marker = project.folder.join(format!(".at-{step}-{name}"));
    until("the run waits", || marker.exists().then_some(()));
}

fn finish(project: &Project, name: &str, step: &str) {
    fs::remove_file(project.folder.join(format!(".hold-{step}-{name}"))).unwrap();
    muster(project, &format!("wait {name}")).ok();
}

/// Returns `None` if the command refuses.
fn fetch(project: &Project, address: &str) -> Option<String> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    let outcome = muster(project, &format!("cp {address} {}", file.display()));
    assert!([0, 3].contains(&outcome.code), "{outcome:#?}");
    (outcome.code == 0).then(|| fs::read_to_string(file).unwrap())
}

fn code_changes(project: &Project, runs: &str) -> Value {
    muster(project, &format!("diff {runs} -o json")).ok().json()["code"][0].take()
}

#[test]
fn every_name_of_a_run_gives_its_own_model_after_later_runs() {
    let Some(project) = project() else { return };
    train(&project, "good", "first best.pt");
    set_rate(&project, 2);
    train(&project, "good", "second best.pt");
    train(&project, "bad", "third best.pt");
    muster(&project, "run --no-install --name idle -- true").ok();

    for (run, model) in [("good@1", "first 1"), ("good", "second 2"), ("good@2", "second 2")] {
        assert_eq!(fetch(&project, &format!("{run}:out/best.pt")).unwrap(), model);
    }
    assert_eq!(fetch(&project, "bad:./out/best.pt").unwrap(), "third 2");
    assert_eq!(fetch(&project, "idle@1:out/best.pt"), None);
    let changes = code_changes(&project, "good@2 bad");
    assert_eq!((&changes["files"], &changes["uncertain"]), (&json!([]), &json!(false)));

    muster(&project, "delete bad").ok();
    muster(&project, "model add net job://good/out").ok();
    assert_eq!(fetch(&project, "model://net@1/best.pt").unwrap(), "second 2");
    let mount = "run --no-install --volume job://good/out:/in -- cat /in/best.pt";
    assert_eq!(muster(&project, mount).ok().stdout, "[worker-0] second 2\n");

    fs::remove_dir_all(project.folder.join("out")).unwrap();
    assert_eq!(fetch(&project, "good@1:out/best.pt").unwrap(), "first 1");
}

#[test]
fn the_record_has_the_settings_that_were_read() {
    let Some(project) = project() else { return };
    start_until(&project, "late", "a.pt", "read");
    set_rate(&project, 2);
    start_until(&project, "early", "b.pt", "end");
    finish(&project, "late", "read");
    set_rate(&project, 3);
    finish(&project, "early", "end");

    let changes = code_changes(&project, "late early");
    assert_eq!((&changes["files"], &changes["uncertain"]), (&json!([]), &json!(false)));
    assert_eq!(fetch(&project, "late@1:out/a.pt").unwrap(), "late 2");
    assert_eq!(fetch(&project, "early@1:out/b.pt").unwrap(), "early 2");
    muster(&project, "run --from late").ok();
    assert_eq!(fetch(&project, "late-repeat:out/a.pt").unwrap(), "late 2");
}

#[test]
fn the_table_has_the_file_that_each_run_chose() {
    let Some(project) = project() else { return };
    project.write("other.json", &json!({"lr": 7}).to_string());
    train(&project, "a", "a a.pt config.json");
    train(&project, "b", "b b.pt other.json");
    muster(&project, "run --from b").ok();
    set_rate(&project, 2);

    let runs = muster(&project, "get runs -o json").ok().json();
    let rates = runs["items"].as_array().unwrap().iter().map(|run| run["settings"].clone());
    assert_eq!(Vec::from_iter(rates), [7, 7, 1].map(|rate| json!({"*:lr": rate})), "{runs:#}");
    assert_eq!(fetch(&project, "a@1:config.json").unwrap(), r#"{"lr":1}"#);
}

#[test]
fn a_run_that_ends_while_muster_is_down_keeps_its_model() {
    let Some(mut project) = project() else { return };
    start_until(&project, "night", "best.pt", "read");
    project.instance.kill(Role::Up);
    fs::remove_file(project.folder.join(".hold-read-night")).unwrap();
    let replicas = project.instance.data().join("agent/replicas");
    let has_exited = |entry: fs::DirEntry| entry.path().join("exit.json").exists();
    until("it has ended", || {
        fs::read_dir(&replicas).unwrap().flatten().any(has_exited).then_some(())
    });

    project.instance.start(Role::Up);
    muster(&project, "wait night").ok();
    train(&project, "day", "day best.pt");
    assert_eq!(fetch(&project, "night@1:out/best.pt").unwrap(), "night 1");
}

#[test]
fn a_model_that_is_overwritten_during_its_run_is_refused() {
    let Some(project) = project() else { return };
    start_until(&project, "slow", "best.pt", "end");
    train(&project, "quick", "quick best.pt");
    finish(&project, "slow", "end");
    assert_eq!(fetch(&project, "slow:out/best.pt"), None);
    assert_eq!(fetch(&project, "quick:out/best.pt").unwrap(), "quick 1");
}

#[test]
fn a_run_does_not_continue_from_weights_that_another_run_has_overwritten() {
    let project =
        Project::new("fit.sh", "[ $# = 2 ] && exec cat last.pt; echo $1 >last.pt; exit 3");
    let fit = |options: &str, name: &str| {
        let options = format!("{options} --no-install --restart-args=again");
        muster(&project, &format!("run {options} -- sh fit.sh {name}"))
    };
    fit("--name first", "first");
    fit("--name second", "second");

    let refused = fit("--resume first", "first");
    let remedy = "cp first:last.pt last.pt";
    assert!(refused.code != 0 && refused.stderr.contains(remedy), "{refused:#?}");
    muster(&project, remedy).ok();
    assert!(fit("--resume first", "first").ok().stdout.ends_with("first\n"));
}

#[test]
fn a_run_is_refused_only_for_the_overwritten_weights_that_it_would_load() {
    let script = "[ $# = 2 ] && exit; mkdir $1; echo $1 >$1/last.pt; echo $1 >model.pt; exit 3";
    let project = Project::new("fit.sh", script);
    let fit = |options: &str, name: &str, argument: &str| {
        let options = format!("{options} --no-install --restart-args={argument}");
        muster(&project, &format!("run {options} -- sh fit.sh {name}"))
    };
    fit("--name first", "first", "again");
    fit("--name second", "second", "again");

    for argument in ["--from=./model.pt", "{newest:*.pt}"] {
        let refused = fit("--resume first", "first", argument);
        assert!(refused.code != 0 && refused.stderr.contains("cp first:model.pt"), "{refused:#?}");
    }
    for argument in ["again", "{newest:fir*}"] {
        fit("--resume first", "first", argument).ok();
    }
}

#[test]
fn an_edit_during_a_program_that_is_not_observed_makes_its_code_uncertain() {
    let project = Project::new("fit.sh", "touch .started; until [ -e .go ]; do sleep 0.01; done");
    project.write("config.yaml", "lr: 1");
    muster(&project, "run -d --no-install -- sh fit.sh").ok();
    until("it runs", || project.folder.join(".started").exists().then_some(()));
    project.write("config.yaml", "lr: 2");
    project.write(".go", "");
    muster(&project, "wait fit").ok();

    project.write("config.yaml", "lr: 1");
    muster(&project, "run --no-install -- sh fit.sh").ok();
    let changes = code_changes(&project, "fit@1 fit@2");
    assert_eq!((&changes["files"], &changes["uncertain"]), (&json!([]), &json!(true)));
    let repeated = muster(&project, "run --from fit@1 --dry-run").ok();
    assert!(repeated.stderr.contains("config.yaml"), "{repeated:#?}");
}

#[test]
fn a_model_beyond_the_limit_is_named_by_the_next_run_and_then_refused() {
    let project = Project::new("fit.sh", "rm -f big.pt; truncate -s $1 big.pt");
    muster(&project, "run --no-install --name big -- sh fit.sh 5G").ok();
    muster(&project, "run --no-install --name small -- sh fit.sh 1").ok();
    let events = muster(&project, "describe small").ok().stdout;
    assert!(events.contains("may overwrite big.pt"), "{events}");
    assert_eq!(fetch(&project, "big:big.pt"), None);
}

#[test]
fn a_plain_name_gives_the_file_of_an_earlier_run_and_names_that_run() {
    let script = "mkdir -p out; [ -e out/tokens ] || echo $1 > out/tokens; echo $1 > out/log";
    let project = Project::new("prepare.sh", script);
    for night in ["first", "second"] {
        muster(&project, &format!("run --no-install -- sh prepare.sh {night}")).ok();
    }
    let copied = muster(&project, "cp prepare:out/tokens ../tokens").ok();
    assert!(copied.stderr.contains("but by prepare@1"), "{copied:#?}");
    assert_eq!(fs::read_to_string(project.folder.join("../tokens")).unwrap(), "first\n");
    assert_eq!(fetch(&project, "prepare@2:out/tokens"), None);

    let origin = |kind: &str, name: &str, path: &str| {
        let added = muster(&project, &format!("{kind} add {name} job://prepare/{path}")).ok();
        assert!(added.stderr.contains("prepare@1"), "{added:#?}");
        muster(&project, &format!("{kind} show {name}@1")).ok().stdout
    };
    for kind in ["model", "data"] {
        let file = origin(kind, "file", "out/tokens");
        assert!(file.contains("prepare@1") && !file.contains("second"), "{file}");
        assert!(file.contains("prepare.sh first"), "{file}");
        let folder = origin(kind, "folder", "out");
        assert!(folder.contains("files-of-other-runs = prepare@1"), "{folder}");
    }

    muster(&project, "delete prepare@1").ok();
    let orphan = origin("model", "orphan", "out/tokens");
    assert!(orphan.contains("prepare@1") && !orphan.contains("second"), "{orphan}");
}

#[test]
fn files_that_git_tracks_are_recorded_although_it_ignores_their_names() {
    if !has_programs(&["python3", "git"]) {
        return;
    }
    let project =
        Project::new("fit.py", "from models import net, local; print('width', net.WIDTH)");
    fs::create_dir(project.folder.join("models")).unwrap();
    project.write(".gitignore", "models/\n");
    project.write("models/net.py", "WIDTH = 32");
    project.write("models/local.py", "");
    let git = |line: &str| {
        let mut command = std::process::Command::new("git");
        Outcome::of(command.args(line.split(' ')).current_dir(&project.folder).output().unwrap())
            .ok()
    };
    git("init -q");
    git("add -f models/net.py");
    let first = muster(&project, "run --no-install -- python3 fit.py").ok();
    assert!(first.stderr.contains("has imported models/local.py, which"), "{first:#?}");

    git("add -f models/local.py");
    for width in [64, 512] {
        project.write("models/net.py", &format!("WIDTH = {width}"));
        let run = muster(&project, "run --no-install -- python3 fit.py").ok();
        assert!(!run.stderr.contains("has imported"), "{run:#?}");
    }
    assert_eq!(code_changes(&project, "fit@2 fit@3")["files"][0]["path"], "models/net.py");
    assert!(muster(&project, "run --from fit@2").ok().stdout.contains("width 64"));
}

/// Returns a project with the data directory `other`, as a version without the marker leaves it.
fn project_with_data_directory(script: &str) -> Project {
    let project = Project::new("train.sh", script);
    let ports = "--listen 127.0.0.1:0 --http-listen 127.0.0.1:0";
    muster(&project, &format!("--data-dir other up -d {ports}")).ok();
    muster(&project, "--data-dir other down").ok();
    fs::remove_file(project.folder.join("other/.muster-data")).unwrap();
    project
}

#[test]
fn the_data_directory_of_a_daemon_is_not_searched_for_outputs() {
    let project = project_with_data_directory("echo 1 > model; echo 2 > other/daemon.log");
    muster(&project, "run --no-install --name train -- sh train.sh").ok();
    project.write("model", "later");
    project.write("other/daemon.log", "later");
    assert_eq!(fetch(&project, "train:model").as_deref(), Some("1\n"));
    // A file that is no output has no copy, and is delivered as it is now.
    assert_eq!(fetch(&project, "train:other/daemon.log").as_deref(), Some("later"));
}

#[test]
#[ignore = "verify: starts daemons"]
fn the_data_directory_of_a_daemon_is_neither_sent_nor_copied_before_a_restart() {
    let script = "[ -e model ] && exit; echo 1 > model; touch other/token other/keys/*; kill -9 $$";
    let project = project_with_data_directory(script);
    let list = || muster(&project, "run --no-install --workspace private -- find . -path ./other*");
    assert_eq!(list().ok().stdout, "");
    project.write("other/rows.csv", "mine");
    assert_eq!(list().ok().stdout, "[worker-0] ./other\n[worker-0] ./other/rows.csv\n");

    muster(&project, "run --no-install -- sh train.sh").ok();
    muster(&project, "cp train:.muster-saved/before-2 ../saved").ok();
    let saved = fs::read_dir(project.folder.join("../saved")).unwrap();
    assert_eq!(Vec::from_iter(saved.map(|entry| entry.unwrap().file_name())), ["model"]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_run_keeps_what_a_worker_writes_after_the_master_has_ended() {
    let Some(project) = project() else { return };
    let script = "if [ $RANK = 0 ]; then until [ -s shard.txt ]; do sleep 0.05; done; exit; fi
        echo first >shard.txt; until [ -e .go ]; do sleep 0.05; done
        echo second >>shard.txt; echo late >late.txt";
    let manifest = Job::shell("shards", 1, script).write(project.instance.data());
    let manifest = fs::read_to_string(manifest).unwrap();
    project.write("job.json", &manifest);
    muster(&project, "run --detach --workspace shared job.json").ok();
    until("only the Worker is left", || {
        project.instance.job("shards").filter(|job| job["gangPhase"] == "Draining")
    });
    project.write(".go", "");
    project.instance.wait_for_phase("shards", "Succeeded");

    project.write("shard.txt", "overwritten");
    muster(&project, "cp job://shards@1 fetched").ok();

    let read = |name: &str| fs::read_to_string(project.folder.join("fetched").join(name)).unwrap();
    assert_eq!(read("shard.txt"), "first\nsecond\n");
    assert_eq!(read("late.txt"), "late\n");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_run_keeps_its_models_although_another_one_replaces_them_while_its_worker_goes_on() {
    let Some(project) = project() else { return };
    let script = "if [ $RANK = 0 ]; then
            until [ -s log.txt ]; do sleep 0.05; done
            python3 -c 'open(\"observed.pt\", \"w\").write(\"first\")'
            printf first | tee overwritten.pt >deleted.pt; exit
        fi
        echo early >log.txt; until [ -e .go ]; do sleep 0.05; done; echo late >>log.txt";
    let manifest = Job::shell("first", 1, script).write(project.instance.data());
    project.write("job.json", &fs::read_to_string(manifest).unwrap());
    muster(&project, "run --detach --workspace shared job.json").ok();
    until("only the Worker is left", || {
        project.instance.job("first").filter(|job| job["gangPhase"] == "Draining")
    });
    project.write("second.sh", "printf second | tee observed.pt >overwritten.pt; rm deleted.pt");
    muster(&project, "run --image busybox -- sh second.sh").ok();
    project.write(".go", "");
    project.instance.wait_for_phase("first", "Succeeded");

    muster(&project, "cp job://first@1 fetched").ok();
    muster(&project, "cp first@1:observed.pt single.pt").ok();

    let read = |name: &str| fs::read_to_string(project.folder.join(name)).unwrap();
    for name in ["fetched/observed.pt", "fetched/overwritten.pt", "fetched/deleted.pt", "single.pt"]
    {
        assert_eq!(read(name), "first", "{name}");
    }
    assert_eq!(read("fetched/log.txt"), "early\nlate\n");
}
