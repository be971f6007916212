//! Runs that later ones have replaced, on one machine.

use muster_tests::{Instance, Job, Role, until};
use serde_json::json;

use super::Project;
use crate::kubernetes::Clients;

#[test]
fn a_run_in_place_keeps_its_log_and_is_never_given_the_files_of_a_later_one() {
    let mut project = Project::new("fit.sh", "echo step 1 loss $2; echo $2 > model");
    for rate in ["3", "2", "1"] {
        project.run(&["--image", "busybox", "--", "sh", "fit.sh", "--rate", rate]).ok();
    }
    for volume in ["typo@1:/in", "job://fit:/in"] {
        let refused = project.run(&["--name", "fit", "--volume", volume, "--", "sh", "fit.sh"]);
        assert!(refused.code != 0 && !refused.stderr.contains("replacing"), "{refused:#?}");
    }
    project.instance.kill(Role::Up);
    project.instance.start(Role::Up);
    project.instance.wait_for_node();
    let muster = |line: &str| project.instance.muster(&line.split(' ').collect::<Vec<_>>());

    assert_eq!(muster("logs fit@1").ok().stdout, "[worker-0] step 1 loss 3\n");
    assert_eq!(muster("logs fit@2 --previous --tail 1").ok().stdout, "[worker-0] step 1 loss 3\n");
    assert_eq!(muster("logs fit@1 --previous").code, 3);
    for verb in ["get", "describe", "explain", "wait", "curves"] {
        muster(&format!("{verb} fit@1")).ok();
        muster(&format!("{verb} fit@3")).ok();
    }
    assert!(muster("resume fit@1").stderr.contains("is an earlier run"));

    let copy = project.folder.join("copy").display().to_string();
    muster(&format!("cp fit@1:model {copy}")).ok();
    assert_eq!(std::fs::read_to_string(copy).unwrap(), "3\n");

    let disk = muster("disk").ok();
    assert!(disk.stderr.contains("earlier runs take"), "{disk:#?}");
    assert!(disk.stdout.contains("saved-runs"), "{disk:#?}");
    assert_eq!(muster("disk prune --older-than 1h").ok().stdout, "");
    assert_eq!(muster("disk prune --keep 1").ok().stdout, "");
    assert_eq!(muster("disk prune --keep 1 --outputs").ok().stdout, "pytorchjob/fit@1 deleted\n");
    let runs = muster("get runs -o json").ok().json();
    assert_eq!(runs["items"].as_array().unwrap().len(), 2, "{runs:#}");
    assert_eq!(runs["items"][1]["name"], "fit");
    assert_eq!(runs["items"][1]["run"], "fit@2");
    assert_eq!(runs["items"][1]["parameters"], json!({"rate": "2"}));
    assert_eq!(runs["items"][1]["metrics"], json!({"loss": 2.0}));

    muster("retention 1s --outputs 1s").ok();
    until("the run has expired", || (muster("get jobs fit@2").code == 3).then_some(()));
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn an_earlier_run_is_in_no_list_and_no_quota() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    clients.run(&["create", "quota", "one", "--hard=count/pytorchjobs.kubeflow.org=1"]).ok();
    let job = clients.write(Job::shell("fit", 1, "true"));
    let muster = |words: &[&str]| clients.instance.muster(words).ok();
    for _ in 0..2 {
        muster(&["run", &job]);
    }
    assert_eq!(muster(&["get", "jobs", "-o", "name"]).stdout, "pytorchjob/fit\n");
    assert_eq!(muster(&["status", "-o", "json"]).json()["jobs"], 1);

    muster(&["delete", "--all"]);
    let list = ["get", "pytorchjobs,pods,events,workloads", "-o", "name"];
    assert_eq!(clients.run(&list).ok().stdout, "");
    assert_eq!(muster(&list).stdout, "");
    assert!(muster(&["get", "runs"]).stdout.contains("fit@1"));
}

#[test]
fn a_private_run_is_never_given_what_a_later_one_wrote_outside_its_copy() {
    let project = Project::new("fit.sh", "echo $1 | tee own > results/model");
    let results = project.folder.join("results");
    std::fs::create_dir(&results).unwrap();
    let outside = Job::shell("outside", 0, "echo > other").each_template(|template| {
        template["spec"]["containers"][0]["workingDir"] = json!(results);
    });
    let outside = outside.write(&project.folder).display().to_string();
    for rate in [1, 2] {
        let line = format!("--workspace private --share results --no-install -- sh fit.sh {rate}");
        project.run(&line.split(' ').collect::<Vec<_>>()).ok();
        project.run(&["--workspace", "private", &outside]).ok();
    }

    let muster = |words: &[&str]| project.instance.muster(words);
    let copy = project.folder.join("copy").display().to_string();
    for (path, is_submitted) in
        [("fit@1:own", false), ("fit:results/model", false), ("fit:fit.sh", true)]
    {
        let copied = muster(&["cp", path, &copy]).ok();
        assert_eq!(copied.stderr.contains("submitted folder"), is_submitted, "{copied:#?}");
    }
    for (address, is_submitted) in
        [("job://fit@2/results/model", false), ("job://fit@2/fit.sh", true)]
    {
        let added = muster(&["model", "add", "net", address]).ok();
        assert_eq!(added.stderr.contains("submitted folder"), is_submitted, "{added:#?}");
        // No node has such GPUs, so no environment is built.
        let served = muster(&["serve", address, "--name", "api", "--gpus", "64", "-d"]).ok();
        assert_eq!(served.stderr.contains("submitted folder"), is_submitted, "{served:#?}");
    }
    muster(&["cp", "fit@1:./results/model", &copy]).ok();
    assert_eq!(std::fs::read_to_string(&copy).unwrap(), "1\n");
    let refused = muster(&["model", "add", "net", "job://outside@1/other"]);
    assert!(refused.stderr.contains("later runs may have replaced"), "{refused:#?}");

    muster(&["data", "add", "net", &results.display().to_string()]).ok();
    muster(&["model", "add", "fit", "fit:own"]).ok();
    for (name, other) in [("net@1", "data"), ("fit@1", "job")] {
        let refused = muster(&["cp", name, &copy]);
        let advice = format!("write model://{name} or {other}://{name}");
        assert!(refused.code == 3 && refused.stderr.contains(&advice), "{refused:#?}");
    }
}

#[test]
fn a_run_in_place_is_not_given_the_files_of_one_beside_it() {
    let project = Project::new("fit.sh", "echo $1 > model; echo written; sleep $1");
    project.run(&["-d", "--cpus", "0.1", "--image", "busybox", "--", "sh", "fit.sh", "600"]).ok();
    project.instance.wait_for_logs("fit", "written", 1);
    let target = project.folder.join("copy").display().to_string();
    let copy = |source| project.instance.muster(&["cp", source, &target]);
    copy("fit@1:model").ok();

    project.run(&["--cpus", "0.1", "--image", "busybox", "--", "sh", "fit.sh", "0"]).ok();
    assert!(copy("fit@1:model").stderr.contains("later runs may have replaced"));
    copy("fit:model").ok();
    assert!(project.instance.muster(&["get", "runs", "fit"]).ok().stdout.contains("fit-2@1"));
    project.instance.muster(&["delete", "fit"]).ok();
}

#[test]
fn previews_and_bulk_deletions_account_for_earlier_runs() {
    let project = Project::new("fit.sh", "test $1 = empty || echo weights > model");
    for (name, workspace, result) in [
        ("fit", "shared", "empty"),
        ("fit", "private", "empty"),
        ("net", "private", "model"),
        ("net", "private", "model"),
    ] {
        let line =
            format!("--name {name} --workspace {workspace} --no-install -- sh fit.sh {result}");
        project.run(&line.split(' ').collect::<Vec<_>>()).ok();
    }
    let muster = |line: &str| project.instance.muster(&line.split(' ').collect::<Vec<_>>()).ok();
    let names = |line: &str, field: &str| -> Vec<String> {
        let list = muster(&format!("{line} -o json")).json();
        let items = list["items"].as_array().unwrap().iter();
        items.filter_map(|item| Some(item[field].as_str()?.to_owned())).collect()
    };

    until("all runs have expired", || {
        (names("retention 1s --outputs 1s --dry-run", "name").len() == 4).then_some(())
    });
    assert_eq!(names("retention 1s --dry-run", "name"), ["fit@1", "fit"]);
    assert!(names("retention 1h --dry-run", "name").is_empty());
    assert!(muster("retention -o json").json()["jobs"].is_null());
    muster("retention 1s");
    until("the listed runs are gone", || {
        (names("get runs", "run") == ["net@2", "net@1"]).then_some(())
    });

    let deleted = muster("delete --all");
    assert_eq!(deleted.stdout, "pytorchjob/net deleted\n");
    assert!(deleted.stderr.contains("--earlier-runs"), "{deleted:#?}");
    assert_eq!(muster("delete --phase Failed --earlier-runs").stdout, "");
    assert_eq!(muster("delete --all --earlier-runs").stdout, "pytorchjob/net@1 deleted\n");
    assert!(names("get runs", "run").is_empty());
}

#[test]
fn only_its_own_option_makes_prune_delete_the_saved_files() {
    let project = Project::new("fit.sh", "echo weights > model");
    let saved = project.instance.data().join("runs/default/fit/files/20270101T000000.000");
    std::fs::create_dir_all(&saved).unwrap();
    std::fs::write(saved.join("model"), "weights\n").unwrap();
    let prune = |option: &[&str]| {
        project.instance.muster(&[&["disk", "prune", "-o", "json"], option].concat()).ok().json()
    };

    prune(&["--outputs"]);
    let preview = prune(&["--saved-files", "--dry-run"]);
    let model = std::path::Path::new(preview[0]["path"].as_str().unwrap()).join("model");
    assert_eq!(prune(&["--saved-files", "--keep", "1"]), json!([]));
    assert_eq!(std::fs::read_to_string(&model).unwrap(), "weights\n");
    assert_eq!(prune(&["--saved-files"])[0]["outcome"], "deleted");
    assert!(!model.exists());

    project.run(&["--name", "once", "--rm", "--image", "busybox", "--", "true"]).ok();
    project.instance.muster(&["wait", "once", "--for", "delete"]).ok();
    for (option, rows) in [("--outputs", "run/once\n"), ("--saved-files", "")] {
        prune(&[option]);
        let listed = project.instance.muster(&["get", "runs", "once", "-o", "name"]).ok();
        assert_eq!(listed.stdout, rows);
    }
}
