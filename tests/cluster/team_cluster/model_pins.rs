//! A revision serves one content on nodes that share no files.

use muster_tests::{TeamCluster, until};
use serde_json::{Value, json};

use super::{apply, run};

const MODEL_FILE: &str = "/tmp/model.tar";

/// Saves a model as an archive, which a node unpacks into its cache.
fn save_model(cluster: &TeamCluster, node: usize, weights: &str) {
    let script = format!("cd /tmp; echo {weights} > weights; tar cf {MODEL_FILE} weights");
    cluster.shell_on(node, &script).ok();
}

fn revision(cluster: &TeamCluster) -> Value {
    let service = run(cluster, "get isvc model -o json").json();
    service["status"]["components"]["predictor"]["revisions"][0].clone()
}

/// Returns what each replica prints for its weights, once both are ready.
fn weights_of_replicas(cluster: &TeamCluster, revision_name: &str) -> Vec<String> {
    until(&format!("both replicas of {revision_name} are ready"), || {
        let revision = revision(cluster);
        (revision["name"] == revision_name && revision["readyReplicas"] == 2).then_some(())
    });
    let weights = |number| {
        run(cluster, &format!("exec pod/{revision_name}-{number} -- cat /mnt/models/weights"))
            .stdout
    };
    (0..2).map(weights).collect()
}

#[test]
#[ignore = "verify: needs root"]
fn a_second_node_serves_the_pinned_model_after_the_source_has_changed() {
    let Some(cluster) = TeamCluster::up() else { return };
    let [first, second] = TeamCluster::NODES;
    save_model(&cluster, first, "old");
    save_model(&cluster, second, "new");

    // Each replica needs a node of its own, and the second node opens later.
    let cpus = std::thread::available_parallelism().expect("the CPU count is known").get();
    let container = json!({
        "name": "kserve-container",
        "image": "python",
        "command": ["python", "-m", "http.server", "8080"],
        "env": [{"name": "STORAGE_URI", "value": format!("file://{MODEL_FILE}")}],
        "resources": {"limits": {"cpu": format!("{}m", cpus * 600), "memory": "200Mi"}},
    });
    let mut service = json!({
        "apiVersion": "serving.kserve.io/v1beta1", "kind": "InferenceService",
        "metadata": {"name": "model"},
        "spec": {"predictor": {
            "minReplicas": 2, "deploymentStrategy": {"type": "Recreate"}, "containers": [container],
        }},
    });
    cluster.admin(&["nodes", "cordon", "node-2"]).ok();
    apply(&cluster, &service);
    until("the revision is pinned", || revision(&cluster)["pins"].is_array().then_some(()));

    save_model(&cluster, first, "new");
    cluster.admin(&["nodes", "uncordon", "node-2"]).ok();
    assert_eq!(weights_of_replicas(&cluster, "model-predictor-00001"), ["old\n", "old\n"]);

    service["metadata"]["annotations"] = json!({"serving.muster.dev/requested-at": "2"});
    apply(&cluster, &service);
    assert_eq!(weights_of_replicas(&cluster, "model-predictor-00002"), ["new\n", "new\n"]);
}
