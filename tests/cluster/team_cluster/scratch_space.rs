//! Limits on what a job writes to its node, and its private temporary directories.

use muster_tests::{TeamCluster, until};
use serde_json::{Value, json};

use super::apply;

/// A job that runs a script with limits on its storage.
fn writer(name: &str, script: &str) -> Value {
    let pod = json!({
        "restartPolicy": "Never",
        "volumes": [{"name": "scratch", "emptyDir": {"sizeLimit": "5Mi"}}],
        "containers": [{
            "name": "c",
            "image": "python",
            "command": ["sh", "-ec", script],
            "volumeMounts": [{"name": "scratch", "mountPath": "/tmp/scratch"}],
            "resources": {"limits": {"ephemeral-storage": "10Mi"}},
        }],
    });
    let spec = json!({"backoffLimit": 0, "template": {"spec": pod}});
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "spec": spec})
}

#[test]
#[ignore = "verify: needs root"]
fn a_job_over_its_storage_limit_is_evicted_and_var_tmp_is_private() {
    let Some(cluster) = TeamCluster::up() else { return };
    for node in TeamCluster::NODES {
        cluster.shell_on(node, "touch /var/tmp/of-the-node").ok();
    }

    // A job cannot hide its files from the agent. The file has its whole size at once, so that the
    // agent does not measure a part of it.
    let hide = "fallocate -l 12M /tmp/scratch/x; chmod 0 /tmp/scratch; exec sleep 1000";
    apply(&cluster, &writer("volume", hide));
    let list = r#"cd /var/tmp; touch x; echo "found: $(ls)"; head -c 12M /dev/zero >x; sleep 1000"#;
    apply(&cluster, &writer("tmp", list));
    apply(&cluster, &writer("home", "head -c 12M /dev/zero >$HOME/x; sleep 5"));

    for (name, reason) in [
        ("volume", "volume scratch holds 12.0Mi, over its sizeLimit of 5Mi"),
        ("tmp", "over its ephemeral-storage limit of 10Mi"),
    ] {
        cluster.wait_for_phase(name, "Failed");
        let pods = cluster.muster(&["get", "pods", "--job", name, "-o", "json"]).ok().json();
        let status = &pods["items"][0]["status"];
        let ended = &status["containerStatuses"][0]["state"]["terminated"];
        assert_eq!(status["reason"], "Evicted", "{status:#}");
        assert_eq!(ended["exitCode"], 137, "{status:#}");
        assert!(ended["message"].as_str().is_some_and(|text| text.contains(reason)), "{status:#}");
    }
    cluster.wait_for_logs("tmp", "found: x\n", 1);
    cluster.wait_for_phase("home", "Succeeded");

    for node in TeamCluster::NODES {
        assert_eq!(cluster.shell_on(node, "ls /var/tmp").ok().stdout, "of-the-node\n");
    }
}

#[test]
#[ignore = "long: needs root, and waits for an inventory"]
fn a_waiting_job_is_told_whose_home_fills_the_node_and_how_to_free_it() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let [node, other] = TeamCluster::NODES;
    cluster.admin(&["nodes", "cordon", &format!("node-{other}")]).ok();

    cluster.machines.kill(node);
    let data = cluster.machines.data(node);
    let shrink = format!(
        "cp -a {0} /tmp/data && mount -t tmpfs -o size=64m small {0} && cp -a /tmp/data/. {0}",
        data.display()
    );
    cluster.shell_on(node, &shrink).ok();
    cluster.machines.launch(node);

    apply(&cluster, &writer("filler", "head -c 128M /dev/zero >$HOME/model"));
    cluster.wait_for_phase("filler", "Failed");
    cluster.muster(&["delete", "filler"]).ok();
    until("the node is closed", || {
        cluster.admin(&["nodes"]).stdout.contains("DiskPressure").then_some(())
    });

    apply(&cluster, &writer("waits", "true"));
    let command = until("the job names the home", || {
        cluster.admin(&["disk", "--cluster"]).ok();
        let text = cluster.muster(&["explain", "waits"]).stdout;
        let (_, advice) = text.split_once(&format!("the home of {} takes", TeamCluster::TEAM))?;
        Some(advice.split('`').nth(1)?.to_owned())
    });
    cluster.admin(&command.split(' ').skip(1).collect::<Vec<_>>()).ok();
    cluster.wait_for_phase("waits", "Succeeded");
}
