//! Maintenance windows, webhooks and dependencies, as a member of a team meets them.

use muster_tests::{TeamCluster, until};
use serde_json::json;

use super::{PIPELINE, run};

fn wait_for_explanation(cluster: &TeamCluster, job: &str, text: &str) {
    until(&format!("{job} says {text:?}"), || {
        run(cluster, &format!("explain {job}")).stdout.contains(text).then_some(())
    });
}

#[test]
#[ignore = "verify: needs root"]
fn before_a_window_only_jobs_start_that_end_in_time() {
    let Some(cluster) = TeamCluster::up() else { return };
    let plan = |options: &str| {
        let line = format!("nodes maintenance friday --duration 4h {options}");
        cluster.admin(&line.split(' ').collect::<Vec<_>>())
    };
    for (options, expected) in [
        ("--start 2020-01-01T00:00Z", "in the past"),
        ("--start 2099-01-01T00:00", "with its zone"),
        ("--start +1d --nodes node-9", "no node is named node-9"),
        ("--start +1d -l rack=9", "none of the nodes has these labels"),
    ] {
        let refused = plan(options);
        assert!(refused.code != 0 && refused.stderr.contains(expected), "{refused:?}");
    }

    plan("--start +1d --nodes node-1").ok();
    let output = run(&cluster, "run --name two-days --time 48h --image busybox -- hostname");
    assert!(output.stdout.contains("node-2"), "{output:?}");

    plan("--start +1d").ok();
    run(&cluster, "run -d --name endless --image busybox -- true");
    wait_for_explanation(&cluster, "endless", "maintenance window friday");
    run(&cluster, "run --name short --time 1h --image busybox -- true");
    assert_ne!(cluster.muster(&["delete", "maintenancewindow", "friday"]).code, 0);
    assert!(run(&cluster, "get maintenancewindows").stdout.contains("friday"));

    cluster.admin(&["delete", "maintenancewindow", "friday"]).ok();
    cluster.wait_for_phase("endless", "Succeeded");
}

#[test]
#[ignore = "verify: needs root"]
fn a_team_names_only_its_own_webhooks_and_never_sees_their_urls() {
    let Some(cluster) = TeamCluster::up() else { return };
    for team in [TeamCluster::TEAM, "speech"] {
        let webhook = json!({
            "apiVersion": "muster.dev/v1", "kind": "Webhook", "metadata": {"name": team},
            "spec": {"url": "https://127.0.0.1:1/hidden", "namespaces": [team]},
        });
        let file = cluster.path(TeamCluster::COORDINATOR, "/tmp/webhook.json");
        std::fs::write(file, webhook.to_string()).unwrap();
        cluster.admin(&["apply", "-f", "/tmp/webhook.json"]).ok();
    }
    cluster.admin(&["team", "add", TeamCluster::TEAM, TeamCluster::MEMBER, "--role", "admin"]).ok();

    for line in ["get webhooks -o json", "get webhook vision -n vision -o json"] {
        let refused = cluster.muster(&line.split(' ').collect::<Vec<_>>());
        assert!(refused.code != 0 && !refused.stdout.contains("hidden"), "{refused:?}");
    }
    let refused =
        cluster.muster(&["run", "--notify", "speech", "--image", "busybox", "--", "true"]);
    assert!(refused.code != 0 && refused.stderr.contains("name one of vision"), "{refused:?}");

    run(&cluster, "run --name train --notify vision --image busybox -- true");
    let shown = until("the job reports the failed call", || {
        let shown = run(&cluster, "describe train").stdout;
        shown.contains("could not be notified").then_some(shown)
    });
    assert!(!shown.contains("hidden"), "{shown}");
}

#[test]
#[ignore = "verify: needs root"]
fn a_job_starts_after_an_experiment_or_a_run() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("loss.sh", "echo loss=$1");
    cluster.write("pipeline.yaml", PIPELINE);

    // The window keeps the trials from starting.
    cluster.admin(&["nodes", "maintenance", "hold", "--start", "now", "--duration", "1h"]).ok();
    let search = "--search x=1,2 --minimize loss --image busybox -- sh loss.sh {x}";
    for name in ["search", "dropped"] {
        run(&cluster, &format!("run -d --name {name} {search}"));
    }
    let failing = "--search x=1,2 --minimize loss --max-restarts 0 --image busybox -- false {x}";
    run(&cluster, &format!("run -d --name broken {failing}"));
    let start_run = || {
        let started = run(&cluster, "pipeline run pipeline.yaml -p text=abc --detach -o name");
        started.stdout.trim().rsplit('/').next().unwrap().to_owned()
    };
    let pipeline_run = start_run();
    let stopped_run = start_run();

    for (name, after) in [
        ("report", "search"),
        ("alarm", "failure:experiment/search"),
        ("clean", "any:dropped"),
        ("publish", &pipeline_run),
        ("diagnose", "failure:broken"),
        ("repeat", &format!("failure:{stopped_run}")),
    ] {
        run(&cluster, &format!("run -d --name {name} --after {after} --image busybox -- true"));
    }
    wait_for_explanation(&cluster, "report", "waiting for experiment/search to succeed");
    wait_for_explanation(&cluster, "publish", "waiting for pipelinerun/");

    run(&cluster, "delete experiment dropped");
    run(&cluster, &format!("pipeline stop {stopped_run}"));
    cluster.admin(&["delete", "maintenancewindow", "hold"]).ok();
    for name in ["report", "clean", "publish", "diagnose", "repeat"] {
        cluster.wait_for_phase(name, "Succeeded");
    }
    wait_for_explanation(&cluster, "alarm", "but it has succeeded");
}
