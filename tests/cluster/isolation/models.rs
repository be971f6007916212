//! The cache of models on a node that isolates users.

use muster_tests::{Job, has_programs, until};
use serde_json::json;

use super::Node;
use crate::models::{Storage, file_server, outcome, secret};

#[test]
#[ignore = "verify: needs root"]
fn a_model_reaches_only_the_service_that_may_read_it() {
    let Some(node) = Node::start() else { return };
    if !has_programs(&["curl"]) {
        return;
    }
    let storage = Storage::start(node.instance.data(), None);
    node.create("ada", &secret("web", &json!({"headers": "X-Key: open-sesame"})));
    let uri = format!("{}/private/weights", storage.url);
    node.create("ada", &file_server("private", &uri, Some("web")));
    outcome(|words| node.as_user("ada", words), "private").expect("ada has the key");

    let entries =
        std::fs::read_dir(node.instance.data().join("agent/models/entries")).expect("it is cached");
    let cached = entries.flatten().next().expect("one entry").path().join("files/weights");
    let cached = cached.display().to_string();
    assert_ne!(node.run("bob", Job::shell("read", 0, &format!("cat {cached}"))).code, 0);
    node.create("bob", &file_server("borrowed", &cached, None));
    let message =
        outcome(|words| node.as_user("bob", words), "borrowed").expect_err("it is closed");
    assert!(message.contains("Permission denied"), "{message}");
}

#[test]
#[ignore = "verify: needs root"]
fn a_model_in_a_claim_is_pinned_and_not_served_after_a_job_has_replaced_it() {
    let Some(node) = Node::start() else { return };
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "models"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    });
    node.create("ada", &claim);
    let train = |name: &str| {
        let script = format!("umask 077; mkdir -p /out/iris; echo {name} > /out/iris/weights");
        let job = Job::shell(name, 0, &script).each_template(|template| {
            let spec = &mut template["spec"];
            spec["volumes"] =
                json!([{"name": "out", "persistentVolumeClaim": {"claimName": "models"}}]);
            spec["containers"][0]["volumeMounts"] = json!([{"name": "out", "mountPath": "/out"}]);
        });
        node.run("ada", job).ok();
    };
    let muster = |words: &[&str]| node.as_user("ada", words);

    train("first");
    node.create("ada", &file_server("iris", "pvc://models/iris/weights", None));
    outcome(muster, "iris").expect("it loads");

    train("second");
    muster(&["delete", "pod", "iris-predictor-00001-0"]).ok();
    let message = until("the new replica has failed", || outcome(muster, "iris").err());
    assert!(message.contains("pvc://models/iris/weights has changed"), "{message}");
}
