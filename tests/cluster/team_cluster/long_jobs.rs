//! The owner keeps GPUs for short jobs, and a member's long job is told so.

use muster_tests::{TeamCluster, until};
use serde_json::json;

use super::run;

#[test]
#[ignore = "verify: needs root"]
fn a_long_job_waits_at_the_limit_while_a_short_one_runs() {
    let Some(cluster) = TeamCluster::up_with(&[], &["--capacity", "nvidia.com/gpu=1"]) else {
        return;
    };
    let settings = json!({
        "apiVersion": "muster.dev/v1", "kind": "SchedulerConfig", "metadata": {"name": "default"},
        "spec": {"longJobs": {"longerThan": "1d", "maxGPUs": 1}},
    });
    let file = "/tmp/settings.json";
    std::fs::write(cluster.path(TeamCluster::COORDINATOR, file), settings.to_string()).unwrap();
    cluster.admin(&["apply", "-f", file]).ok();

    let options = "--gpus 1 --nproc-per-node 1 --image busybox";
    run(&cluster, &format!("run -d --name first --time 48h {options} -- sleep 900"));
    cluster.wait_for_phase("first", "Running");
    run(&cluster, &format!("run -d --name second {options} -- true"));
    until("the limit is named", || {
        let explanation = run(&cluster, "explain second").stdout;
        explanation.contains("set a shorter time limit").then_some(())
    });
    run(&cluster, &format!("run --name short --time 1h {options} -- true"));
    cluster.wait_for_phase("second", "Queued");

    run(&cluster, "delete first");
    cluster.wait_for_phase("second", "Succeeded");
}
