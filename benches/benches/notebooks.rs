//! Measures the start of a notebook and the latency of the gateway beside JupyterHub and its proxy,
//! and what idle notebooks cost the coordinator. Arguments select parts: `hub` or `idle`.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use muster_benches::{
    Cluster, Peer, Samples, compare, cpu_time, describe_machine, is_measurement, is_selected,
    rounds, timed, version,
};
use muster_tests::until;
use serde_json::json;

const HUB_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/notebooks.py");

fn main() {
    println!("{}", describe_machine());
    if is_selected("idle") {
        idle_cost(&Notebooks(Cluster::start(1, "cpu=64")).0);
    }
    let hub =
        "JupyterHub (pip install jupyterhub jupyterlab; npm install -g configurable-http-proxy)";
    if is_selected("hub") && Peer::find(hub, || version("jupyterhub", "--version")).is_present() {
        beside_hub(&Notebooks(Cluster::start(1, "cpu=64")).0);
    }
}

/// A cluster whose notebooks are deleted at the end, because their replicas would outlive the
/// agent.
struct Notebooks(Cluster);

impl Drop for Notebooks {
    fn drop(&mut self) {
        let _ = self.0.muster(&["delete", "notebooks", "--all"]).output();
        until("no replica is left", || {
            let pods = self.0.muster(&["get", "pods", "-o", "name"]).output().ok()?;
            pods.stdout.is_empty().then_some(())
        });
    }
}

fn beside_hub(cluster: &Cluster) {
    let muster = cluster.muster(&[]);
    let token = cluster.path().join("benchmark.token");
    std::fs::write(&token, cluster.secret()).expect("the directory is writable");
    let mut script = Command::new("python3");
    script
        .arg(HUB_SCRIPT)
        .arg(rounds(3).to_string())
        .arg(token)
        .arg(cluster.path())
        .arg(muster.get_program())
        .args(muster.get_args());

    script.envs(muster.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let measured: BTreeMap<String, Vec<f64>> =
        serde_json::from_slice(&timed(&mut script).1.stdout).expect("the script prints JSON");
    let samples = |name: &str| {
        let mut samples = Samples::default();
        measured[name].iter().for_each(|seconds| samples.add(Duration::from_secs_f64(*seconds)));
        samples
    };

    compare(
        "from create to the first answer",
        &samples("start"),
        "JupyterHub",
        &samples("hub_start"),
    );

    for (name, share) in [("p50", 0.5), ("p99", 0.99)] {
        let [ours, direct, theirs, hub_direct] = ["latency", "direct", "hub_latency", "hub_direct"]
            .map(|name| samples(name).quantile(share) * 1e3);
        println!(
            "| GET /api, {name} | {ours:.2} ms ({direct:.2} without the gateway) | \
             JupyterHub: {theirs:.2} ms ({hub_direct:.2} without its proxy) | {:.2} |",
            theirs / ours
        );
    }
}

/// Small servers stand in for JupyterLab. Their idle timeout makes the coordinator check them every
/// minute.
fn idle_cost(cluster: &Cluster) {
    let (count, seconds) = if is_measurement() { (100, 60) } else { (2, 1) };
    let script = "mkdir -p api; echo [] | tee api/kernels >api/terminals; echo >index.html; exec \
        busybox httpd -f -p 8888";
    let notebook = |number: usize| {
        let annotations = json!({"muster.dev/idle-timeout": "1d", "notebooks.kubeflow.org/http-rewrite-uri": "/"});
        let container =
            json!({"name": "idle", "image": "busybox", "command": ["sh", "-c", script]});
        let manifest = json!({
            "apiVersion": "kubeflow.org/v1", "kind": "Notebook",
            "metadata": {"name": format!("idle-{number}"), "annotations": annotations},
            "spec": {"template": {"spec": {"containers": [container]}}},
        });
        format!("{manifest}\n")
    };

    let file = cluster.path().join("notebooks.json");
    std::fs::write(&file, (0..count).map(notebook).collect::<String>())
        .expect("the directory is writable");
    timed(cluster.muster(&["apply", "-f"]).arg(file));

    for number in 0..count {
        timed(&mut cluster.muster(&[
            "wait",
            &format!("notebook/idle-{number}"),
            "--for=condition=Ready",
        ]));
    }

    let coordinator = cluster.pids()[0];
    let before = cpu_time(coordinator);
    let started = Instant::now();
    std::thread::park_timeout(Duration::from_secs(seconds));
    let share = (cpu_time(coordinator) - before) / started.elapsed().as_secs_f64();
    println!("{count} idle notebooks: {:.2} % of a core in the coordinator", share * 100.0);
}
