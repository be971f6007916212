//! `muster` handles every resource as kubectl does, with the same semantics for finalizers, owners
//! and field managers.

use muster_tests::{Instance, Job, until};
use serde_json::{Value, json};

use crate::kubernetes::Clients;

fn write(instance: &Instance, name: &str, object: &Value) -> String {
    let path = instance.data().join(name);
    std::fs::write(&path, object.to_string()).expect("the data directory is writable");
    path.to_string_lossy().into_owned()
}

fn config_map(name: &str, data: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data})
}

#[test]
fn every_resource_is_applied_listed_described_and_deleted() {
    let instance = Instance::up();
    let list = json!({"apiVersion": "v1", "kind": "List", "items": [
        config_map("settings", &json!({"a": "1", "b": "2"})),
        {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"}, "stringData": {"p": "hunter2"}},
        {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "few"}, "spec": {"hard": {"pods": 2}}},
        {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": "reads"},
         "rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]},
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "team"}},
        {"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "high"}, "value": 7},
    ]});
    let file = write(&instance, "all.json", &list);
    let applied = instance.muster(&["apply", "-f", &file]).ok().stdout;
    assert_eq!(applied.lines().count(), 6, "{applied}");
    assert!(applied.contains("role/reads created"), "{applied}");
    let again = instance.muster(&["apply", "-f", &file]).ok().stdout;
    assert!(again.lines().all(|line| line.ends_with("unchanged")), "{again}");

    let rows = |arguments: &[&str]| -> Vec<Vec<String>> {
        let shown = instance.muster(&[&["get"], arguments].concat()).ok().stdout;
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect();
        shown.lines().map(words).collect()
    };
    assert_eq!(rows(&["cm"])[1][..2], ["settings", "2"]);
    assert_eq!(rows(&["secrets"])[1][..3], ["key", "Opaque", "1"]);
    assert_eq!(rows(&["quota", "few"])[1][..3], ["few", "pods:", "0/2"]);
    assert_eq!(rows(&["roles.rbac.authorization.k8s.io"])[0], ["NAME", "CREATED", "AT"]);
    let mixed = rows(&["cm,priorityclasses"]);
    assert_eq!((&*mixed[1][0], &*mixed[4][0]), ("configmap/settings", "priorityclass/high"));
    let names: Vec<String> = rows(&["ns", "-o", "name"]).concat();
    assert_eq!(names, ["namespace/default", "namespace/team"]);
    let described = instance.muster(&["describe", "secret", "key"]).ok().stdout;
    assert!(described.contains("Opaque") && !described.contains("aHVudGVyMg"), "{described}");
    let missing = instance.muster(&["get", "cm", "settings", "absent"]);
    assert!(missing.code != 0 && missing.stdout.contains("settings"), "{missing:?}");
    assert!(instance.muster(&["get", "configmps"]).stderr.contains("configmaps?"));

    let wrong = config_map("bad", &json!({"a": 5}));
    let unknown = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}});
    let both = json!({"apiVersion": "v1", "kind": "List", "items": [wrong, unknown]});
    let refused = instance.muster(&["apply", "-f", &write(&instance, "wrong.json", &both)]);
    assert!(
        refused.stderr.contains("data.a") && refused.stderr.contains("Deployment"),
        "{refused:?}"
    );

    instance.muster(&["delete", "-f", &file]).ok();
    assert_eq!(
        instance.muster(&["get", "cm,secrets,quota,roles,pc", "-o", "name"]).ok().stdout,
        ""
    );
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn finalizers_and_owners_of_jobs_hold_at_every_api() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let instance = &clients.instance;
    let held = Job::shell("held", 0, "sleep 600")
        .with("/metadata/finalizers", json!(["example.com/results"]));
    instance.muster(&["apply", "-f", &clients.write(held)]).ok();
    instance.wait_for_phase("held", "Running");
    instance.muster(&["delete", "held", "--no-wait"]).ok();
    let job = until("its gang has stopped", || {
        let job = clients.json(&["get", "pytorchjob", "held"]);
        let pods = clients.json(&["get", "pods"]);
        pods["items"].as_array().is_some_and(Vec::is_empty).then_some(job)
    });
    assert!(job["metadata"]["deletionTimestamp"].is_string(), "{job}");
    let release = r#"{"metadata":{"finalizers":null}}"#;
    clients.run(&["patch", "pytorchjob", "held", "--type=merge", "-p", release]).ok();
    instance.muster(&["wait", "held", "--for=delete", "--timeout", "60"]).ok();

    let owned = |name: &str, owner: &Value| {
        let mut map = config_map(name, &json!({}));
        map["metadata"]["ownerReferences"] = json!([{
            "apiVersion": "kubeflow.org/v1", "kind": "PyTorchJob",
            "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"],
            "blockOwnerDeletion": true,
        }]);
        instance.muster(&["apply", "-f", &write(instance, "owned.json", &map)]).ok();
    };
    for name in ["one", "two", "three"] {
        instance.muster(&["apply", "-f", &clients.write(Job::shell(name, 0, "sleep 600"))]).ok();
        owned(&format!("of-{name}"), &instance.object(name));
    }
    instance.muster(&["delete", "one", "--cascade", "orphan"]).ok();
    instance.muster(&["delete", "two"]).ok();
    clients.run(&["delete", "pytorchjob", "three", "--cascade=foreground"]).ok();
    // A foreground deletion returns only after the job's dependents are gone.
    instance.muster(&["wait", "configmap/of-two", "--for=delete", "--timeout", "60"]).ok();
    assert_eq!(instance.muster(&["get", "cm", "-o", "name"]).ok().stdout, "configmap/of-one\n");
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn a_manifest_applied_over_a_deleted_job_runs_after_the_old_ranks_have_stopped() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let instance = &clients.instance;
    let log = instance.data().join("order");
    let gate = instance.data().join("gate");
    let stop = format!("until [ -e {} ]; do sleep 0.1; done", gate.display());
    let script = format!(
        "trap '{stop}; echo stop >>{log}; exit' TERM; echo start >>{log}; sleep 600 & wait",
        log = log.display()
    );
    let file = clients.write(Job::shell("again", 0, &script));
    let order = || std::fs::read_to_string(&log).unwrap_or_default();
    let uid = || clients.json(&["get", "pytorchjob", "again"])["metadata"]["uid"].clone();

    clients.run(&["apply", "-f", &file]).ok();
    let first = uid();
    until("the first job runs", || (order() == "start\n").then_some(()));
    clients.run(&["delete", "-f", &file, "--wait=false"]).ok();
    clients.run(&["apply", "-f", &file]).ok();
    assert_ne!(uid(), first);

    std::fs::write(&gate, "").expect("the data directory is writable");
    until("the second job runs", || (order() == "start\nstop\nstart\n").then_some(()));
    clients.run(&["delete", "-f", &file]).ok();
    assert_eq!(order(), "start\nstop\nstart\nstop\n", "kubectl waits for the ranks");
}
