//! The list of a run's outputs is true wherever it writes, and all readers use it.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};

use muster_tests::{Job, Role, has_programs, until};
use serde_json::{Value, json};

use super::{Project, fetch, muster};

/// Writes its first argument to the paths of the others, and shows what the first one had before.
const SAVE: &str = r#"
import os, sys
print("found", open(sys.argv[2]).read() if os.path.exists(sys.argv[2]) else "nothing")
for path in sys.argv[2:]:
    open(path, "w").write(sys.argv[1])
"#;

/// Returns a project whose `out` is a link to `../disk`.
pub(super) fn project_with_link() -> Option<Project> {
    let project = has_programs(&["python3"]).then(|| Project::new("save.py", SAVE))?;
    fs::create_dir(project.folder.join("../disk")).unwrap();
    symlink("../disk", project.folder.join("out")).unwrap();
    Some(project)
}

pub(super) fn run(project: &Project, options: &str, command: &str) -> String {
    let line = format!("--no-install {options} -- {command}");
    let outcome = project.run(&Vec::from_iter(line.split_whitespace())).ok();
    outcome.stdout + &outcome.stderr
}

pub(super) fn read(project: &Project, path: &str) -> Option<String> {
    fs::read_to_string(project.folder.join(path)).ok()
}

/// Returns what a job reads in a file that it mounts, or `None` if the mount is refused.
pub(super) fn mounted(project: &Project, address: &str) -> Option<String> {
    let file = address.rsplit('/').next().unwrap();
    let line = format!("run --rm --no-install --volume {address}:/in -- cat /in/{file}");
    let outcome = muster(project, &line);
    let text = outcome.stdout.trim_start_matches("[worker-0] ").trim_end();
    (outcome.code == 0).then(|| text.to_owned())
}

/// Returns the path and the custody of each output, once none is being copied.
pub(super) fn wrote(project: &Project, run: &str) -> Vec<String> {
    until("the copies are complete", || {
        let description = muster(project, &format!("describe {run} -o json")).ok().json();
        let entries = description["run"]["wrote"].as_array().unwrap();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let line = |it: &Value| format!("{} {}", text(&it["path"]), text(&it["custody"]));
        let lines = Vec::from_iter(entries.iter().map(line));
        lines.iter().all(|line| !line.ends_with("copying")).then_some(lines)
    })
}

#[test]
fn a_directory_outside_without_copies_has_only_the_outputs() {
    let Some(project) = project_with_link() else { return };
    fs::create_dir(project.folder.join("../models")).unwrap();
    project.write("../models/other.pt", "");
    run(&project, "", "python3 save.py own ../models/net.pt ../models/credentials.json");
    wrote(&project, "save");
    let logs = fs::read_dir(project.instance.data().join("agent/logs")).unwrap();
    fs::remove_dir_all(logs.flatten().next().unwrap().path().join("kept")).unwrap();

    muster(&project, "cp save:../models ../copy").ok();
    assert_eq!(read(&project, "../copy/net.pt").unwrap(), "own");
    assert_eq!(fs::read_dir(project.folder.join("../copy")).unwrap().count(), 1);
}

#[test]
fn the_deletion_of_a_run_takes_its_copies_and_leaves_the_originals() {
    let Some(project) = project_with_link() else { return };
    for weights in ["good", "bad"] {
        run(&project, "--name linked", &format!("python3 save.py {weights} out/a.pt"));
    }
    muster(&project, "delete linked").ok();
    let logs = project.instance.data().join("agent/logs");
    until("its copies are deleted", || (fs::read_dir(&logs).unwrap().count() == 1).then_some(()));
    assert_eq!(read(&project, "out/a.pt").unwrap(), "bad");
}

#[test]
fn the_only_copy_of_a_suspended_run_is_known() {
    let Some(project) = project_with_link() else { return };
    project.write("wait.sh", "printf $1 > out/last.pt; echo saved; sleep $2");
    run(&project, "--detach --name fit", "sh wait.sh first 999");
    project.instance.wait_for_logs("fit", "saved", 1);
    muster(&project, "suspend fit").ok();
    until("its copy is kept", || (wrote(&project, "fit") == ["out/last.pt kept"]).then_some(()));

    run(&project, "--name other", "sh wait.sh second 0");
    assert_eq!(wrote(&project, "fit"), ["out/last.pt onlyCopy"]);
}

#[test]
fn the_only_copy_of_a_suspended_manifest_is_known() {
    let project = Project::new("fit.sh", "printf second > last.pt");
    let job = Job::shell("waiting", 0, "printf first > last.pt; echo saved; sleep 999");
    let job = job.write(&project.folder);
    muster(&project, &format!("run -d --workspace shared {}", job.display())).ok();
    project.instance.wait_for_logs("waiting", "saved", 1);
    muster(&project, "suspend waiting").ok();
    until("its copy is kept", || {
        let description = muster(&project, "describe waiting -o json").ok().json();
        (description["run"]["wrote"][0]["custody"] == "kept").then_some(())
    });

    run(&project, "", "sh fit.sh");
    assert_eq!(fetch(&project, "waiting:last.pt").unwrap(), "first");
    let deleted = muster(&project, "delete waiting").ok();
    assert!(deleted.stderr.contains("only copies of last.pt"), "{deleted:#?}");
}

#[test]
fn a_forged_list_delivers_no_secret() {
    let Some(project) = project_with_link() else { return };
    fs::create_dir(project.folder.join("../vault")).unwrap();
    project.write("../vault/credentials.json", "secret");
    run(&project, "", "python3 save.py own model.pt");
    assert_eq!(wrote(&project, "save"), ["model.pt kept"]);

    let vault = project.folder.join("../vault").canonicalize().unwrap();
    let secret = vault.join("credentials.json");
    let logs = fs::read_dir(project.instance.data().join("agent/logs")).unwrap();
    let logs = logs.flatten().next().unwrap().path();
    let mut list: Value =
        serde_json::from_slice(&fs::read(logs.join("outputs.json")).unwrap()).unwrap();
    let found = secret.metadata().unwrap();
    let time = found.mtime() * 1_000_000_000 + found.mtime_nsec();
    let entry = |path: Value, link: Value| {
        json!({
            "path": path, "link": link, "size": 6, "modifiedNs": time, "writer": "Observed",
            "isKept": true,
        })
    };
    list["outputs"] = json!([
        entry(json!(secret), Value::Null),
        entry(json!("linked"), json!(secret)),
        entry(json!("planted/credentials.json"), Value::Null),
    ]);
    fs::write(logs.join("outputs.json"), list.to_string()).unwrap();
    symlink(&vault, logs.join("kept/planted")).unwrap();

    let outside = [secret.display().to_string(), vault.display().to_string()];
    for path in [&outside[0], &outside[1], "linked", "planted", "planted/credentials.json"] {
        assert_eq!(muster(&project, &format!("cp save:{path} ../copy")).code, 3, "{path}");
    }
    muster(&project, "cp job://save ../all");
    let all = project.folder.join("../all");
    assert!(!all.join("outside-folder").exists() && !all.join("planted").exists());
}

#[test]
fn files_outside_the_folder_are_kept_unless_they_may_be_secret() {
    let Some(project) = project_with_link() else { return };
    fs::create_dir(project.folder.join("../models")).unwrap();
    let models = project.folder.join("../models").canonicalize().unwrap().display().to_string();
    let paths = "../models/net.pt ../models/credentials.json";
    run(&project, "--fetch ../fetched", &format!("python3 save.py first {paths}"));
    run(&project, "", &format!("python3 save.py second {paths}"));

    assert_eq!(wrote(&project, "save@1"), [format!("{models}/net.pt onlyCopy")]);
    assert_eq!(fetch(&project, "save@1:../models/net.pt").unwrap(), "first");
    assert_eq!(fetch(&project, &format!("save@1:{models}/net.pt")).unwrap(), "first");
    assert_eq!(fetch(&project, "save@1:../models/credentials.json"), None);
    assert_eq!(
        read(&project, &format!("../fetched/outside-folder{models}/net.pt")).unwrap(),
        "first"
    );
}

#[test]
fn what_native_code_writes_beside_a_file_outside_the_folder_is_kept() {
    let Some(project) = project_with_link() else { return };
    fs::create_dir(project.folder.join("../models")).unwrap();
    project.write("fit.sh", "python3 save.py $1 ../models/config; printf $1 > ../models/weights");
    for weights in ["first", "second"] {
        run(&project, "", &format!("sh fit.sh {weights}"));
    }
    assert_eq!(fetch(&project, "fit@1:../models/weights").unwrap(), "first");
}

#[test]
fn a_file_that_changed_after_a_run_is_not_its_own() {
    let Some(project) = project_with_link() else { return };
    run(&project, "--name first", "python3 save.py first model.pt");
    for (name, option) in [("unrecorded", "--no-record"), ("unobserved", "--no-observe")] {
        run(
            &project,
            &format!("--name {name} {option}"),
            &format!("python3 save.py own {name}.pt"),
        );
        let own = muster(&project, &format!("cp {name}@1:{name}.pt ../own")).ok();
        assert!(!own.stderr.contains("warning"), "{own:#?}");
        let earlier = muster(&project, &format!("cp {name}:model.pt ../earlier")).ok();
        assert!(earlier.stderr.contains("but by first@1"), "{earlier:#?}");
        assert_eq!(fetch(&project, &format!("{name}@1:model.pt")), None);

        project.write(&format!("{name}.pt"), "by hand");
        assert_eq!(fetch(&project, &format!("{name}@1:{name}.pt")), None);
        assert_eq!(mounted(&project, &format!("job://{name}@1/{name}.pt")), None);
        let added = muster(&project, &format!("model add {name}-net {name}:{name}.pt")).ok();
        assert!(added.stderr.contains("changed after the run had ended"), "{added:#?}");
        let shown = muster(&project, &format!("model show {name}-net@1")).ok().stdout;
        assert!(!shown.contains("save.py"), "{shown}");
    }

    project.write("model.pt", "by hand");
    for name in ["first", "first@1"] {
        assert_eq!(mounted(&project, &format!("job://{name}/model.pt")).unwrap(), "first");
    }
}

#[test]
fn an_output_is_no_difference_in_the_code_of_a_run_that_was_not_observed() {
    let Some(project) = project_with_link() else { return };
    run(&project, "--name first", "python3 save.py 1 metrics.json");
    run(&project, "--name between", "python3 save.py 2 scores.json");
    run(&project, "--name second --no-observe", "python3 save.py 3 metrics.json");
    assert_eq!(super::code_changes(&project, "first second")["files"], serde_json::json!([]));
}

#[test]
fn a_mount_names_the_files_of_other_runs() {
    let Some(project) = project_with_link() else { return };
    fs::create_dir(project.folder.join("run")).unwrap();
    run(&project, "", "python3 save.py first run/log run/best.pt");
    run(&project, "", "python3 save.py second run/log");
    let mounted = run(&project, "-d --volume job://save/run:/in", "true");
    assert!(mounted.contains("other runs: save@1 (run/best.pt)"), "{mounted}");
}

#[test]
fn a_repetition_does_not_write_through_the_links_of_its_run() {
    let Some(project) = project_with_link() else { return };
    for (name, options) in [("private", "--workspace private"), ("shared", "")] {
        run(&project, &format!("--name {name} {options}"), "python3 save.py first out/last.pt");
        project.write("out/last.pt", "later");
        let repeated = muster(&project, &format!("run --from {name}")).ok();
        assert!(repeated.stdout.contains("found nothing"), "{repeated:#?}");
        assert_eq!(read(&project, "out/last.pt").unwrap(), "later");
        assert_eq!(fetch(&project, &format!("{name}-repeat:out/last.pt")).unwrap(), "first");

        muster(&project, &format!("run --from {name} --share out")).ok();
        assert_eq!(read(&project, "out/last.pt").unwrap(), "first");
    }
}

#[test]
fn retention_and_drains_name_the_only_copies() {
    let project = Project::new("fit.sh", "echo $1 > model.txt; echo > $1.log");
    for weights in ["first", "second"] {
        run(&project, "", &format!("sh fit.sh {weights}"));
    }
    wrote(&project, "fit");
    let named = "  fit@1 in default: model.txt\n";
    let nodes = muster(&project, "get nodes -o name").ok().stdout;
    let drain = format!("nodes drain {}", nodes.trim().trim_start_matches("node/"));
    until("a drain names it", || {
        muster(&project, &drain).ok().stderr.contains(named).then_some(())
    });
    let moved = muster(&project, &format!("{drain} --move-data"));
    assert!(moved.code == 3 && moved.stderr.contains(named), "{moved:#?}");

    until("the run has expired", || {
        let preview = muster(&project, "retention 1s --outputs 1s --dry-run").ok();
        preview.stderr.contains(named).then_some(())
    });
    let applied = muster(&project, "retention 1s --outputs 1s").ok();
    assert!(applied.stderr.contains(named), "{applied:#?}");
}

#[test]
#[ignore = "verify: waits for the scans of the retention"]
fn only_a_deletion_that_names_outputs_takes_the_only_copy_of_a_model() {
    let project = Project::new("fit.sh", "echo $2 > $1");
    for arguments in ["model.txt good", "notes.txt untouched", "model.txt bad"] {
        run(&project, "", &format!("sh fit.sh {arguments}"));
    }
    wrote(&project, "fit");
    let exists = |run: &str| muster(&project, &format!("explain {run}")).code == 0;

    let pruned = muster(&project, "disk prune --dry-run -o json").ok().json();
    let outcomes = [&pruned[0]["outcome"], &pruned[1]["outcome"]];
    assert_eq!(outcomes, ["hasOutputs", "wouldBeDeleted"]);

    // The retention examines the oldest run first, and the files of the others are in the folder.
    muster(&project, "retention 1s").ok();
    until("the other runs have expired", || (!exists("fit@2") && !exists("fit@3")).then_some(()));
    assert_eq!(fetch(&project, "fit@1:model.txt").unwrap(), "good\n");

    muster(&project, "retention --outputs 1s").ok();
    until("the first run has expired", || (!exists("fit@1")).then_some(()));
}

#[test]
fn a_failed_copy_is_not_called_kept_and_the_next_run_warns() {
    let script = "echo 1 > model.txt; touch .ready; until [ -e .go ]; do sleep 0.01; done";
    let project = Project::new("fit.sh", script);
    let logs = project.instance.data().join("agent/logs");
    run(&project, "-d --name first", "sh fit.sh");
    until("it runs", || project.folder.join(".ready").exists().then_some(()));
    let logs = fs::read_dir(logs).unwrap().next().unwrap().unwrap().path();
    // A file in the place of the directory for the copies lets them fail, as a full disk does.
    fs::write(logs.join("kept-1"), "").unwrap();
    project.write(".go", "");
    muster(&project, "wait first").ok();

    assert_eq!(wrote(&project, "first"), ["model.txt onlyFolder"]);
    let second = run(&project, "--name second", "sh fit.sh");
    assert!(second.contains("may overwrite model.txt"), "{second}");
    assert_eq!(wrote(&project, "first"), ["model.txt lost"]);
}

#[test]
fn many_larger_files_outside_the_project_do_not_displace_its_own() {
    let Some(project) = project_with_link() else { return };
    project.write("fit.sh", "echo $1 > model; for n in $(seq $2); do echo scratch > out/$n; done");
    run(&project, "", "sh fit.sh 1 5001");
    run(&project, "", "sh fit.sh 2 0");
    assert_eq!(fetch(&project, "fit@1:model").unwrap(), "1\n");
}

#[test]
fn a_newer_file_outside_the_project_does_not_displace_the_model() {
    let Some(project) = project_with_link() else { return };
    // The newer file would take all of the 4 GB.
    let script = "echo $1 > model; truncate -s $2 out/scratch
        until [ out/scratch -nt model ]; do touch out/scratch; done";
    project.write("fit.sh", script);
    run(&project, "", "sh fit.sh 1 4000000000");
    run(&project, "", "sh fit.sh 2 0");
    assert_eq!(fetch(&project, "fit@1:model").unwrap(), "1\n");
}

#[test]
#[ignore = "verify: copies 1 GB"]
fn a_copy_that_a_crash_has_interrupted_continues() {
    let script = "echo $1 > labels; echo $1 > big; truncate -s $2 big; [ $1 = second ]";
    let mut project = Project::new("fit.sh", script);
    // The end of a run that fails does not wait for its copies.
    let failed = muster(&project, "run --no-install --max-restarts 0 -- sh fit.sh first 1G");
    assert_eq!(failed.code, 1, "{failed:#?}");
    project.instance.kill(Role::Up);

    project.instance.start(Role::Up);
    muster(&project, "get").ok();
    run(&project, "--name fit", "sh fit.sh second 1");
    assert_eq!(wrote(&project, "fit@1"), ["big onlyCopy", "labels onlyCopy"]);
    assert_eq!(fetch(&project, "fit@1:labels").unwrap(), "first\n");
}

#[test]
#[ignore = "verify: takes six seconds"]
fn a_model_gets_the_metrics_from_when_it_was_written() {
    // The pauses are the training, by whose duration the values are told apart.
    let script =
        "for n in 9 2; do echo epoch=$((11 - n)) accuracy=0.$n; echo > $n.pt; sleep 3; done";
    let project = Project::new("fit.sh", script);
    project.write("pretrained.pt", "downloaded");
    run(&project, "", "sh fit.sh");
    let shown = |file: &str| {
        muster(&project, &format!("model add net fit:{file}")).ok();
        muster(&project, "model show net").ok().stdout
    };
    assert!(shown("9.pt").contains("accuracy = 0.9"));
    assert!(shown("2.pt").contains("accuracy = 0.2"));
    assert!(!shown("pretrained.pt").contains("accuracy"));
}

/// Runs overwrite each other's models in all layouts, between edits and crashes during copies.
#[test]
#[ignore = "long: 120 runs and several crashes"]
fn every_run_of_a_random_history_delivers_its_own_model() {
    const LAYOUTS: [(&str, &str); 7] = [
        ("", "model.pt"),
        ("", "out/model.pt"),
        ("", "shared/model.pt"),
        ("", "../disk/model.pt"),
        ("--no-record", "out/model.pt"),
        ("--workspace private", "out/model.pt"),
        ("--workspace private --share shared", "shared/model.pt"),
    ];
    for seed in 1..=3_usize {
        let Some(mut project) = project_with_link() else { return };
        fs::create_dir(project.folder.join("shared")).unwrap();
        let mut state = seed;
        let mut below = |limit: usize| {
            state = (state * 1_103_515_245 + 12_345) % (1 << 31);
            (state >> 8) % limit
        };

        let mut runs = Vec::new();
        for number in 1..=20 {
            let (options, path) = LAYOUTS[below(LAYOUTS.len())];
            // A large file delays the copy of the model, and a failure does not wait for that.
            let is_crashing = below(5) == 0;
            let rest = if is_crashing { "truncate -s 200M out/large; false" } else { "true" };
            let link = "ln -sf model.pt out/last.pt";
            let script = format!("python3 save.py {number} {path}; {link}; {rest}");
            let words = format!("--name fit --no-install --max-restarts 0 {options} -- sh -c");
            let outcome = project.run(&Vec::from_iter(words.split_whitespace().chain([&*script])));
            assert_eq!(outcome.code, i32::from(is_crashing), "{outcome:#?}");
            if is_crashing {
                project.instance.kill(Role::Up);
                project.instance.start(Role::Up);
                project.instance.wait_until_ready();
            } else if below(4) == 0 {
                wrote(&project, "fit");
                project.write(path, "by hand");
            }
            // An output has the name by which the folder leads to it.
            runs.push((number, options, path.replace("../disk", "out")));
        }

        for (number, options, path) in runs {
            let model = fetch(&project, &format!("fit@{number}:{path}"));
            let is_excused = model.is_none() && options == "--no-record";
            assert!(is_excused || model == Some(number.to_string()), "{seed} {number}: {model:?}");
            assert_eq!(mounted(&project, &format!("job://fit@{number}/{path}")), model, "{seed}");
            if path == "out/model.pt" {
                assert_eq!(fetch(&project, &format!("fit@{number}:out/last.pt")), model, "{seed}");
            }
        }
    }
}

#[test]
fn a_model_is_made_of_an_output_outside_the_folder() {
    let Some(project) = project_with_link() else { return };
    fs::remove_file(project.folder.join("out")).unwrap();
    let file = fs::canonicalize(project.folder.join("../disk")).unwrap().join("model.pt");
    for weights in ["first", "second"] {
        run(&project, "", &format!("python3 save.py {weights} ../disk/model.pt"));
    }

    for path in ["../disk/model.pt", file.to_str().unwrap()] {
        muster(&project, &format!("model add net save@1:{path}")).ok();
        muster(&project, &format!("data add set save@1:{path}")).ok();
    }
    for version in [1, 2] {
        assert_eq!(fetch(&project, &format!("model://net@{version}/model.pt")).unwrap(), "first");
    }
}
