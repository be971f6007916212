//! A member's urgent job preempts, and is told why when it may not.

use muster_tests::{TeamCluster, until};
use serde_json::json;

use super::run;

fn submit(cluster: &TeamCluster, name: &str, priority: &str) {
    let options = format!("--name {name} --priority {priority} --gpus 1 --nodes 2");
    run(cluster, &format!("run -d {options} --nproc-per-node 1 --image busybox -- sleep 900"));
}

#[test]
#[ignore = "verify: needs root"]
fn a_job_that_borrows_preempts_again_after_a_suspension() {
    let Some(cluster) = TeamCluster::up_with(&[], &["--capacity", "nvidia.com/gpu=1"]) else {
        return;
    };
    let class = |name: &str, value: i32, policy: &str| {
        json!({
            "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
            "metadata": {"name": name}, "value": value, "preemptionPolicy": policy,
        })
    };
    let settings = json!({
        "apiVersion": "muster.dev/v1", "kind": "SchedulerConfig",
        "metadata": {"name": "default"}, "spec": {"minRunTime": "0s"},
    });
    let low = class("low", 1, "PreemptLowerPriority");
    let high = class("high", 2, "PreemptLowerPriority");
    for object in [settings, low, high, class("polite", 2, "Never")] {
        let file = "/tmp/object.json";
        std::fs::write(cluster.path(TeamCluster::COORDINATOR, file), object.to_string()).unwrap();
        cluster.admin(&["apply", "-f", file]).ok();
    }
    for queue in [TeamCluster::TEAM, "lender"] {
        cluster.admin(&["queue", "create", queue, "--gpus", "1"]).ok();
    }

    submit(&cluster, "filler", "low");
    cluster.wait_for_phase("filler", "Running");
    submit(&cluster, "polite", "polite");
    until("the rule is named", || {
        let explanation = run(&cluster, "explain polite").stdout;
        explanation.contains("its priority class has preemptionPolicy: Never").then_some(())
    });
    run(&cluster, "delete polite");

    submit(&cluster, "urgent", "high");
    cluster.wait_for_phase("urgent", "Running");
    run(&cluster, "suspend urgent");
    cluster.wait_for_phase("filler", "Running");
    run(&cluster, "resume urgent");
    cluster.wait_for_phase("urgent", "Running");
    cluster.wait_for_phase("filler", "Queued");
}
