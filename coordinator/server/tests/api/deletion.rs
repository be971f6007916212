//! What a deletion does to dependents, and to the name of a job.

use http::Method;
use muster_client::api::applied::Outcome;
use muster_model::ErrorCode;
use muster_tests::{Job, until};
use serde_json::{Value, json};

use crate::fixture::{CONFIG_MAPS, JOBS, Reply, Server, User, config_map};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Returns the `ownerReferences` of an object that only `owner` owns.
fn owned_by(owner: &Value) -> Value {
    let Value::Object(metadata) = &owner["metadata"] else { panic!("{owner}") };
    json!([{
        "apiVersion": owner["apiVersion"], "kind": owner["kind"],
        "name": metadata["name"], "uid": metadata["uid"],
    }])
}

fn create_map(user: &User, name: &str) -> Value {
    user.post(CONFIG_MAPS, &config_map(name, &json!({}))).ok()
}

fn delete_map(user: &User, name: &str, policy: &str) {
    let options = json!({"propagationPolicy": policy}).to_string();
    let path = format!("{CONFIG_MAPS}/{name}");
    user.send_body(Method::DELETE, &path, "application/json", options).ok();
}

#[test]
fn what_an_object_owns_goes_with_it_unless_it_is_orphaned() {
    let server = Server::start();
    let user = &server.owner;
    for (owner, dependent) in [("first", "goes"), ("second", "stays")] {
        let patch = json!({"metadata": {"ownerReferences": owned_by(&create_map(user, owner))}});
        create_map(user, dependent);
        user.patch(&format!("{CONFIG_MAPS}/{dependent}"), &patch).ok();
    }

    delete_map(user, "second", "Orphan");
    delete_map(user, "first", "Background");
    until("the dependent is gone", || user.object("configmap", "goes").is_none().then_some(()));
    let left = user.object("configmap", "stays").expect("it is orphaned");
    assert_eq!(left["metadata"]["ownerReferences"], json!([]));
    assert!(left["metadata"]["deletionTimestamp"].is_null());
}

#[test]
fn a_job_goes_with_its_last_owner() {
    let server = Server::start();
    let user = &server.owner;
    let create_job = |name: &str, owner: &Value| {
        let job = Job::shell(name, 0, "true").with("/metadata/ownerReferences", owned_by(owner));
        user.post(JOBS, &job.manifest()).ok()
    };
    let trial = create_job("trial", &create_map(user, "first"));
    create_job("part", &trial);
    create_job("stays", &create_map(user, "second"));

    delete_map(user, "second", "Orphan");
    delete_map(user, "first", "Background");
    for name in ["trial", "part"] {
        until("the dependent is gone", || user.object("job", name).is_none().then_some(()));
    }
    let left = user.object("job", "stays").expect("it is orphaned");
    assert_eq!(left["metadata"]["ownerReferences"], json!([]));
    assert!(left["metadata"]["deletionTimestamp"].is_null());
    user.delete(&format!("{JOBS}/stays")).ok();
}

/// Deletes a job after it was placed on a node that never stops it. Returns it as it is then shown.
fn delete_placed(user: &User, job: &Value) -> Value {
    let name = job["metadata"]["name"].as_str().expect("a name");
    user.apply(job);
    until("it is placed", || (user.explain(name).summary?.phase == "Starting").then_some(()));
    let path = format!("{JOBS}/{name}");
    user.delete(&path).ok();
    let stopping = user.get(&path).ok();
    assert!(stopping["metadata"]["deletionTimestamp"].is_string(), "{stopping}");
    stopping
}

/// Sends what `kubectl apply` sends for a job whose other fields are unchanged.
fn apply_like_kubectl(user: &User, name: &str, job: &Value) -> Reply {
    let patch = json!({"metadata": {"annotations": {LAST_APPLIED: format!("{job}\n")}}});
    user.patch(&format!("{JOBS}/{name}"), &patch)
}

#[test]
fn every_way_to_submit_a_job_takes_the_name_of_one_that_is_stopping() {
    let server = Server::start();
    let _node = server.node("first");
    let user = &server.owner;
    for name in ["create", "server-side", "client-side", "grpc"] {
        let job = Job::shell(name, 0, "true").manifest();
        let old = delete_placed(user, &job);
        let path = format!("{JOBS}/{name}");
        match name {
            "create" => assert_eq!(user.post(JOBS, &job).code, 201),
            "server-side" => assert_eq!(user.apply_as("kubectl", &path, &job).code, 201),
            "client-side" => assert_eq!(apply_like_kubectl(user, name, &job).code, 201),
            _ => assert_eq!(user.apply(&job).outcome(), Outcome::Created),
        }

        let new = user.get(&path).ok();
        assert_ne!(new["metadata"]["uid"], old["metadata"]["uid"]);
        assert!(new["metadata"]["deletionTimestamp"].is_null(), "{new}");
        user.wait_for_reason(name, "Dependency");
        let pod = user.get(&format!("/api/v1/namespaces/default/pods/{name}-master-0")).ok();
        assert_eq!(pod["metadata"]["ownerReferences"][0]["uid"], new["metadata"]["uid"]);
    }
    assert_eq!(user.get(JOBS).ok()["items"].as_array().map(Vec::len), Some(4));
}

#[test]
fn a_patch_creates_a_job_only_where_its_request_points() {
    let server = Server::start();
    let _node = server.node("first");
    let editor = server.user("ada", &["editor:default"]);
    let job = Job::shell("mine", 0, "true");
    let old = delete_placed(&editor, &job.clone().manifest());

    let label = json!({"metadata": {"labels": {"a": "b"}}});
    editor.patch(&format!("{JOBS}/mine"), &label).refused(409, "Conflict");

    let elsewhere = job.with("/metadata", json!({"name": "theirs", "namespace": "other"}));
    let new = apply_like_kubectl(&editor, "mine", &elsewhere.manifest()).ok();
    assert_ne!(new["metadata"]["uid"], old["metadata"]["uid"]);
    let all = server.owner.get("/apis/kubeflow.org/v1/pytorchjobs").ok();
    assert_eq!(all["items"].as_array().map(Vec::len), Some(1), "{all}");
    assert_eq!(new["metadata"]["namespace"], "default");
}

#[test]
fn a_manifest_is_refused_while_a_finalizer_holds_its_job_unless_it_removes_that() {
    let server = Server::start();
    let user = &server.owner;
    let plain =
        Job::shell("held", 0, "true").with("/metadata/annotations", json!({LAST_APPLIED: "{}\n"}));
    let held = plain.clone().with("/metadata/finalizers", json!(["example.com/a"])).manifest();
    let path = format!("{JOBS}/held");
    let hold = || {
        user.apply(&held);
        user.delete(&path).ok();
    };

    hold();
    user.apply_refused(&held, ErrorCode::BEING_DELETED);
    user.post(JOBS, &held).refused(409, "AlreadyExists");
    user.apply_as("kubectl", &path, &held).refused(409, "AlreadyExists");
    apply_like_kubectl(user, "held", &held).refused(409, "AlreadyExists");
    user.apply(plain.manifest());
    assert_eq!(user.object("job", "held"), None);

    // Controllers send back the whole job that they have read.
    hold();
    let mut read = user.get(&path).ok();
    read["metadata"]["finalizers"] = json!([]);
    user.patch(&path, &read).ok();
    assert_eq!(user.object("job", "held"), None);
}
