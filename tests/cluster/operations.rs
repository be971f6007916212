//! Long-term operation: restoring, deleting in bulk, retention, the archive, and the limit of logs.

use std::fs;
use std::time::Duration;

use muster_tests::{Browser, Instance, Job, Role, until, until_within};
use serde_json::{Value, json};

use crate::kubernetes::Clients;
use crate::web::log_in;

fn batch_job(name: &str, team: &str, command: &[&str]) -> Value {
    json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": {"name": name, "labels": {"team": team}},
        "spec": {"backoffLimit": 0, "template": {"spec": {
            "restartPolicy": "Never",
            "containers": [{"name": "main", "image": "busybox", "command": command, "resources": {"requests": {"cpu": "100m"}}}],
        }}},
    })
}

fn apply(instance: &Instance, jobs: impl IntoIterator<Item = Value>) {
    let lines: String = jobs.into_iter().map(|job| format!("{job}\n")).collect();
    instance.apply("jobs.json", &lines).ok();
}

fn names(instance: &Instance, arguments: &[&str]) -> Vec<String> {
    let output = instance.muster(arguments).ok().stdout;
    let name = |line: &str| Some(line.split_once('/')?.1.split(' ').next()?.to_owned());
    let mut names: Vec<String> = output.lines().filter_map(name).collect();
    names.sort();
    names
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_job_that_ended_after_the_backup_succeeds_again_and_up_takes_over_its_node() {
    let mut instance = Instance::up();
    let gate = instance.data().join("gate");
    let script = format!("until [ -e {} ]; do sleep 0.05; done", gate.display());
    apply(&instance, [batch_job("fragile", "a", &["sh", "-c", &script])]);
    instance.wait_for_phase("fragile", "Running");
    let backup = instance.data().join("backup").to_string_lossy().into_owned();
    instance.muster(&["backup", &backup]).ok();
    fs::write(&gate, "").unwrap();
    instance.wait_for_phase("fragile", "Succeeded");
    instance.stop(Role::Up);

    let mut restored = Instance::new();
    let messages = restored.muster(&["restore", &backup]).ok().stderr;
    assert!(messages.contains("fragile"), "{messages}");
    restored.start(Role::Up);
    restored.wait_until_ready();
    assert_eq!(restored.wait_for_phase("fragile", "Succeeded")["restarts"], 0);
    let description = restored.muster(&["describe", "fragile"]).ok().stdout;
    assert!(description.contains("restored from a backup"), "{description}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn finished_jobs_are_listed_briefly_deleted_in_bulk_and_expire_on_request() {
    let instance = Instance::up_with(&["--log-limit", "1MB"]);
    let chatty = Job::shell("chatty", 0, "echo FIRST; seq 1 100000; echo LAST");
    instance.submit(chatty).ok();
    let done = (0..22).map(|number| batch_job(&format!("done-{number}"), "a", &["true"]));
    let others =
        [batch_job("failed", "b", &["false"]), batch_job("running", "b", &["sleep", "600"])];
    apply(&instance, done.chain(others));
    until("all but one have ended", || {
        (names(&instance, &["delete", "--older-than", "0s", "--dry-run"]).len() == 24).then_some(())
    });

    let log = instance.muster(&["logs", "chatty"]).ok();
    let log = log.stdout + &log.stderr;
    assert!(
        log.contains("FIRST") && log.contains("LAST") && log.contains("MB of this log are missing")
    );
    assert!(log.len() < 1_000_000);

    let short = instance.muster(&["get"]).ok();
    assert_eq!(short.stdout.lines().count(), 1 + 20 + 1, "{short:?}");
    assert!(short.stderr.contains("4 more"), "{short:?}");
    assert_eq!(instance.muster(&["get", "--all"]).ok().stdout.lines().count(), 1 + 25);
    let pods = instance.muster(&["get", "pods", "--job", "failed", "-o", "json"]).ok().json();
    assert_eq!(pods["items"][0]["spec"]["restartPolicy"], "Never");
    let role = instance.get("clusterrole", "edit");
    assert_eq!(role["metadata"]["generation"], 1);

    assert_eq!(names(&instance, &["delete", "--older-than", "1h"]), [""; 0]);
    for mistake in [&["--older-than", "30"][..], &["-l", ""], &["running", "--all"]] {
        assert_eq!(instance.muster(&[&["delete"], mistake].concat()).code, 2, "{mistake:?}");
    }
    assert_eq!(names(&instance, &["delete", "-l", "team=b", "--older-than", "0s"]), ["failed"]);
    assert_eq!(names(&instance, &["delete", "jobs.batch", "--phase", "Succeeded"]).len(), 22);

    assert_eq!(instance.muster(&["retention", "-o", "json"]).ok().json()["jobs"], Value::Null);
    instance.muster(&["retention", "30d", "--jobs", "1s"]).ok();
    until("the finished job and its log have expired", || {
        let logs = fs::read_dir(instance.data().join("agent/logs")).unwrap().count();
        (names(&instance, &["get", "-o", "name"]) == ["running"] && logs == 1).then_some(())
    });
    assert_eq!(names(&instance, &["delete", "--all", "--force"]), ["running"]);
    assert_eq!(names(&instance, &["get", "-o", "name"]), [""; 0]);
}

#[test]
#[ignore = "long: runs 1,200 jobs"]
fn archived_jobs_are_served_like_others() {
    const JOBS: usize = 1_200;
    let Some(mut clients) = Clients::of(Instance::up_with(&["--capacity", "cpu=1"])) else {
        return;
    };
    let command = ["sh", "-c", "echo hello && true --lr 0.5"];
    apply(&clients.instance, [batch_job("oldest", "old", &command)]);
    clients.instance.wait_for_phase("oldest", "Succeeded");
    let kubectl_lines = |clients: &Clients, arguments: &[&str]| {
        clients.run(&[arguments, &["-o", "name"]].concat()).ok().stdout.lines().count()
    };
    assert_eq!(kubectl_lines(&clients, &["get", "pods"]), 1);
    apply(
        &clients.instance,
        (1..JOBS).map(|number| batch_job(&format!("job-{number}"), "a", &["true"])),
    );
    until_within(Duration::from_secs(600), "the oldest jobs are archived", || {
        std::thread::park_timeout(Duration::from_secs(1));
        let ended = names(&clients.instance, &["delete", "--older-than", "0s", "--dry-run"]);
        (ended.len() == JOBS && kubectl_lines(&clients, &["get", "pods"]) == 1_000).then_some(())
    });

    // The first pass sees jobs that were archived while the API's cache ran, and the second one a
    // new cache.
    for _ in 0..2 {
        assert_eq!(kubectl_lines(&clients, &["get", "jobs", "--chunk-size", "70"]), JOBS);
        assert_eq!(
            kubectl_lines(&clients, &["get", "jobs", "--field-selector", "status.successful=1"]),
            JOBS
        );
        assert_eq!(kubectl_lines(&clients, &["get", "jobs", "-l", "team=old"]), 1);
        assert_eq!(clients.run(&["logs", "job/oldest"]).ok().stdout, "hello\n");
        assert!(clients.instance.muster(&["logs", "oldest"]).ok().stdout.contains("hello"));
        assert!(clients.instance.muster(&["describe", "oldest"]).ok().stdout.contains("Succeeded"));
        clients.instance.muster(&["wait", "oldest"]).ok();
        clients.instance.kill(Role::Up);
        clients.instance.start(Role::Up);
        clients.instance.wait_until_ready();
    }
    clients.assert_refused(
        &["get", "jobs", "--field-selector", "status.succesful=1"],
        "not supported",
    );
    if let Some(browser) = Browser::start() {
        let tab = log_in(&browser, &clients.instance);
        tab.go("/jobs?sort=parameter:lr");
        tab.wait_for_text("h1", &format!("Jobs {JOBS} total"));
        tab.wait_for_text("tbody tr:first-child .name", "oldest");
        tab.wait_for_text("tbody tr:first-child .parameter", "0.5");
    }
    clients.run(&["label", "job", "oldest", "keep=yes"]).ok();
    assert_eq!(clients.json(&["get", "job", "oldest"])["metadata"]["labels"]["keep"], "yes");
    assert_eq!(names(&clients.instance, &["delete", "-l", "!keep"]).len(), JOBS - 1);
    assert_eq!(kubectl_lines(&clients, &["get", "jobs"]), 1);
}
