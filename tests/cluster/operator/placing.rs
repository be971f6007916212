//! Gangs under the real scheduler, on nodes without a kubelet. The test reports their pods' status.

use muster_tests::{Job, Kubernetes};
use serde_json::{Value, json};

use super::restarts::{run_operator, wait_for_event};
use super::{JOBS, PODS, generation, pods_of, uids, wait_for_condition, wait_for_pods};

const NODES: &str = "/api/v1/nodes";

/// A job of a Master and a Worker, each of which needs a whole node of a pool.
fn job(name: &str, pool: &str) -> Job {
    Job::shell(name, 1, "sleep 3600").each_template(|template| {
        let spec = &mut template["spec"];
        spec["containers"][0]["resources"] = json!({"limits": {"nvidia.com/gpu": 8}});
        spec["tolerations"] = json!([{"key": Kubernetes::SIMULATED, "operator": "Exists"}]);
        spec["nodeSelector"] = json!({"pool": pool});
    })
}

fn add_to_pool(cluster: &Kubernetes, index: usize, pool: &str) {
    let labels = json!({"metadata": {"labels": {"pool": pool}}});
    cluster.patch(&format!("{NODES}/simulated-{index}"), &labels).ok();
}

fn is_placed(pod: &Value) -> bool {
    pod["spec"]["nodeName"].is_string() && pod["metadata"]["deletionTimestamp"].is_null()
}

fn report(cluster: &Kubernetes, pod: &str, status: &Value) {
    cluster.patch(&format!("{PODS}/{pod}/status"), &json!({"status": status})).ok();
}

/// Waits until `holds` for a job's pods, and meanwhile completes all deletions, as kubelets would.
fn wait_as_kubelet(cluster: &Kubernetes, job: &str, holds: impl Fn(&[Value]) -> bool) {
    cluster.wait_for(PODS, |pods| {
        for pod in super::items(&pods.json()) {
            let metadata = &pod["metadata"];
            if metadata["deletionTimestamp"].is_string() {
                let name = metadata["name"].as_str().expect("a name");
                cluster.delete(&format!("{PODS}/{name}?gracePeriodSeconds=0"));
            }
        }
        holds(&cluster.list(&pods_of(job)))
    });
}

#[test]
#[ignore = "long: needs root and a Kubernetes cluster"]
fn gangs_are_released_at_once_give_way_to_each_other_and_outlast_spot_nodes() {
    let Some(cluster) = Kubernetes::start() else { return };
    let _operator = run_operator(&cluster, &[]);
    cluster.add_simulated_nodes(4);
    for (index, pool) in ["spot", "spot", "shared"].into_iter().enumerate() {
        add_to_pool(&cluster, index, pool);
    }

    let mut waiting = Vec::new();
    for name in ["waits-1", "waits-2", "waits-3"] {
        cluster.post(JOBS, &job(name, "empty").manifest()).ok();
        let is_refused = |pod: &Value| pod["status"]["conditions"][0]["reason"] == "Unschedulable";
        waiting.push((name, uids(&wait_for_pods(&cluster, name, 2, is_refused))));
    }

    shutdowns_do_not_count(&cluster);
    half_placed_gangs_do_not_block_each_other(&cluster);
    for (name, pods) in waiting {
        assert_eq!(uids(&cluster.list(&pods_of(name))), pods);
    }
}

fn shutdowns_do_not_count(cluster: &Kubernetes) {
    let manifest = job("spot", "spot").with("/spec/runPolicy/backoffLimit", 0.into()).manifest();
    cluster.post(JOBS, &manifest).ok();
    let run = |number: u64| {
        wait_as_kubelet(cluster, "spot", |pods| {
            pods.len() == 2 && pods.iter().all(|pod| is_placed(pod) && generation(pod) == number)
        });
        for pod in ["spot-master-0", "spot-worker-0"] {
            report(cluster, pod, &json!({"phase": "Running"}));
        }
        wait_for_condition(cluster, &format!("{JOBS}/spot"), "Running");
    };
    let conditions =
        json!([{"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet"}]);

    run(1);
    let shutdown = json!({"phase": "Failed", "reason": "Terminated", "conditions": conditions});
    report(cluster, "spot-worker-0", &shutdown);

    // All ranks save and stop.
    run(2);
    report(cluster, "spot-worker-0", &json!({"conditions": conditions}));
    report(cluster, "spot-master-0", &json!({"phase": "Succeeded"}));
    run(3);
}

fn half_placed_gangs_do_not_block_each_other(cluster: &Kubernetes) {
    let is_half_placed = |pods: &[Value]| pods.iter().filter(|pod| is_placed(pod)).count() == 1;
    cluster.post(JOBS, &job("left", "shared").manifest()).ok();
    wait_as_kubelet(cluster, "left", is_half_placed);

    // Only the second gang tolerates the new node.
    let node = format!("{NODES}/simulated-3");
    let taint = |key: &str| json!({"key": key, "effect": "NoSchedule"});
    let taints = [taint(Kubernetes::SIMULATED), taint("new")];
    cluster.patch(&node, &json!({"spec": {"taints": taints}})).ok();
    add_to_pool(cluster, 3, "shared");
    let right = job("right", "shared").each_template(|template| {
        template["spec"]["tolerations"] = json!([{"operator": "Exists"}]);
    });
    cluster.post(JOBS, &right.manifest()).ok();

    wait_as_kubelet(cluster, "right", |pods| pods.len() == 2 && pods.iter().all(is_placed));
    wait_for_event(cluster, "left", "Requeued");
}
