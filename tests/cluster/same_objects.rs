//! `muster get` and kubectl show the same objects, although they use different APIs.

use muster_tests::{Instance, Job, until};
use serde_json::{Value, json};

use crate::kubernetes::Clients;

/// Removes the fields that only the HTTP API adds.
fn without_http_fields(mut object: Value) -> Value {
    let metadata = object["metadata"].as_object_mut().expect("an object has metadata");
    metadata.remove("resourceVersion");
    metadata.remove("managedFields");
    object
}

fn names(list: &Value) -> Vec<&str> {
    let items = list["items"].as_array().expect("a list");
    let mut names: Vec<&str> =
        items.iter().filter_map(|item| item["metadata"]["name"].as_str()).collect();
    names.sort_unstable();
    names
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn muster_get_shows_what_kubectl_shows() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let container = json!({"name": "main", "image": "busybox", "command": ["sleep", "600"]});
    let pod = json!({"restartPolicy": "Never", "containers": [container]});
    let alone =
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "alone"}, "spec": pod});
    let batch = json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "batch"},
        "spec": {"template": {"spec": pod}},
    });
    let both = clients.instance.data().join("both.json");

    let list = json!({"apiVersion": "v1", "kind": "List", "items": [alone, batch]});
    std::fs::write(&both, list.to_string()).expect("the data directory is writable");
    clients.run(&["create", "-f", &both.to_string_lossy()]).ok();
    clients.run(&["create", "-f", &clients.write(Job::shell("runs", 1, "sleep 600"))]).ok();

    let large = Job::shell("large", 0, "true").each_template(|template| {
        let resources = json!({"requests": {"cpu": "100000"}});
        template["spec"]["containers"][0]["resources"] = resources;
    });
    clients.run(&["create", "-f", &clients.write(large)]).ok();

    until("all that can run does, and the other says why not", || {
        let pods = clients.json(&["get", "pods"]);
        let pods = pods["items"].as_array()?;
        let has_settled = |pod: &&Value| {
            let status = &pod["status"];
            let message = status["conditions"][0]["message"].as_str().unwrap_or_default();
            status["containerStatuses"][0]["started"] == true || message.contains("cpu")
        };
        (pods.len() == 5 && pods.iter().filter(has_settled).count() == 5).then_some(())
    });

    let nodes = clients.json(&["get", "nodes"]);
    let node = names(&nodes)[0];
    for (kind, name) in [
        ("pytorchjob", "runs"),
        ("jobs.batch", "batch"),
        ("pod", "runs-worker-0"),
        ("pod", "large-master-0"),
        ("pod", "alone"),
        ("node", node),
    ] {
        let ours = clients.instance.muster(&["get", kind, name, "-o", "json"]).ok().json();
        assert_eq!(
            without_http_fields(ours),
            without_http_fields(clients.json(&["get", kind, name])),
            "{kind} {name}"
        );
    }

    clients.run(&["create", "configmap", "settings", "--from-literal=a=b"]).ok();
    clients.run(&["create", "quota", "many", "--hard=pods=200"]).ok();
    for kind in ["pods", "cm", "quota", "ns", "clusterroles", "clustertrainingruntimes", "events"] {
        let ours = clients.instance.muster(&["get", kind, "-o", "json"]).ok().json();
        let theirs = clients.json(&["get", kind]);
        assert_eq!(names(&ours), names(&theirs), "{kind}");
        if !["pods", "events"].contains(&kind) {
            let all = |list: &Value| -> Vec<Value> {
                let items = list["items"].as_array().expect("a list");
                items.iter().cloned().map(without_http_fields).collect()
            };
            assert_eq!(all(&ours), all(&theirs), "{kind}");
        }
    }

    clients.run(&["delete", "pytorchjobs,jobs,pods", "--all"]);
}
