//! The cache of models on a node that isolates users.

use muster_tests::{Job, has_programs};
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
