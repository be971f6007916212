//! The API of Kubeflow Pipelines.

use std::io::Read as _;

use flate2::read::GzDecoder;
use muster_tests::ShellPipeline;
use serde_json::{Value, json};

use crate::fixture::{Reply, Server, User};

const PIPELINES: &str = "/apis/v2beta1/pipelines";

fn pipeline_spec() -> Value {
    let yaml = ShellPipeline::new("steps").step("write", &[], "echo text >$0").to_yaml();
    serde_json::from_str(yaml.lines().next().expect("a line")).expect("the first document")
}

/// Creates a pipeline and returns its path.
fn create_pipeline(user: &User, name: &str) -> String {
    let created = user.post(PIPELINES, &json!({"display_name": name})).ok();
    format!("{PIPELINES}/{}", created["pipeline_id"].as_str().expect("an id"))
}

fn add_version(user: &User, pipeline: &str, name: &str) -> Reply {
    let version = json!({"name": name, "pipeline_spec": pipeline_spec(), "tags": {"old": "1"}});
    user.post(&format!("{pipeline}/versions"), &version)
}

#[test]
fn cascade_is_read_as_go_reads_a_boolean() {
    let server = Server::start();
    let user = &server.owner;
    for yes in ["1", "t", "T", "true", "True", "TRUE"] {
        let pipeline = create_pipeline(user, &format!("for {yes}"));
        add_version(user, &pipeline, "v1").ok();
        for other in ["", "0", "f", "False", "yes", "tRUE"] {
            assert_eq!(user.delete(&format!("{pipeline}?cascade={other}")).code, 400, "{other}");
        }
        user.delete(&format!("{pipeline}?cascade={yes}")).ok();
        assert_eq!(user.get(&pipeline).code, 404);
    }

    let empty = create_pipeline(user, "empty");
    assert_eq!(user.delete(&format!("{empty}?cascade=yes")).code, 400);
    user.delete(&format!("{empty}?cascade=False")).ok();
}

#[test]
fn a_version_gets_another_name_and_other_tags() {
    let server = Server::start();
    let user = &server.owner;
    let pipeline = create_pipeline(user, "numbers");
    let created = add_version(user, &pipeline, "numbers").ok();
    add_version(user, &pipeline, "v2").ok();
    let id = created["pipeline_version_id"].as_str().expect("an id");
    let path = format!("{pipeline}/versions/{id}");

    let renamed = user.patch(&path, &json!({"display_name": "v1"})).ok();
    assert_eq!(renamed["display_name"], "v1");
    assert_eq!(renamed["tags"], json!({"old": "1"}));
    user.patch(&path, &json!({"displayName": "v1", "tags": {"new": "2"}})).ok();

    assert_eq!(add_version(user, &pipeline, "v1").code, 409);
    assert_eq!(user.patch(&path, &json!({"display_name": "v2"})).code, 409);
    assert_eq!(user.patch(&path, &json!({"display_name": "x".repeat(129)})).code, 400);
    assert_eq!(user.patch(&path, &json!({"tags": {"a": 1}})).code, 400);
    let rename = json!({"display_name": "v3"});
    let other = create_pipeline(user, "other");
    assert_eq!(user.patch(&format!("{other}/versions/{id}"), &rename).code, 404);
    assert_eq!(server.user("ada", &["viewer"]).patch(&path, &rename).code, 403);

    let stored = user.get(&path).ok();
    assert_eq!(stored["display_name"], "v1");
    assert_eq!(stored["tags"], json!({"new": "2"}));
    assert_eq!(stored["pipeline_spec"], created["pipeline_spec"]);
}

#[test]
fn large_responses_are_compressed_for_clients_that_accept_it() {
    let server = Server::start();
    let description = "words ".repeat(30_000);
    server.owner.apply(json!({
        "apiVersion": "muster.dev/v1", "kind": "PipelineRun", "metadata": {"name": "large"},
        "spec": {"pipelineSpec": pipeline_spec(), "description": description, "terminate": true},
    }));

    let get = |path: &str, accepted: &str| {
        let user = server.owner.with_headers(&[("accept-encoding", accepted)]);
        let reply = user.get(&format!("/apis/v2beta1/{path}"));
        assert_eq!(reply.code, 200);
        let encoding = reply.headers.get("content-encoding");
        encoding.is_some_and(|encoding| encoding == "gzip").then_some(reply.bytes)
    };
    assert!(get("healthz", "gzip").is_none() && get("runs", "br, gzip;q=0").is_none());

    let compressed = get("runs", "br, gzip").expect("it is compressed");
    assert!(compressed.len() < 30_000);
    let mut text = String::new();
    GzDecoder::new(&compressed[..]).read_to_string(&mut text).expect("it is gzip");
    let listed: Value = serde_json::from_str(&text).expect("it is JSON");
    assert_eq!(listed["runs"][0]["description"], description);
}
