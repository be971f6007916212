//! Malformed and unusual requests to the Kubernetes API.

use http::Method;
use muster_tests::Job;
use serde_json::{Value, json};

use crate::fixture::{JOBS, Server};

const JSON: &str = "application/json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";

fn job() -> Value {
    Job::shell("raw", 1, "true").with("/spec/runPolicy/suspend", true.into()).manifest()
}

#[test]
fn broken_requests_are_refused_with_a_status_and_nothing_is_kept() {
    let server = Server::start();
    let owner = &server.owner;
    let good = job().to_string().into_bytes();
    let tfjobs = JOBS.replace("pytorchjobs", "tfjobs");
    let unknown_dry_run = JOBS.replace("default", "other") + "?dryRun=Some";
    let posts: [(&str, &str, &[u8], u16, &str); 8] = [
        (JOBS, JSON, b"{", 400, "BadRequest"),
        (JOBS, JSON, b"[]", 400, "BadRequest"),
        (JOBS, "application/yaml", b"a: [", 400, "BadRequest"),
        (JOBS, "application/vnd.kubernetes.protobuf", b"k8s\0\x0a\xff", 400, "BadRequest"),
        (JOBS, "text/csv", &good, 415, "UnsupportedMediaType"),
        (JOBS, JSON, &vec![b' '; 10_000_000], 413, "RequestEntityTooLarge"),
        (&tfjobs, JSON, &good, 400, "BadRequest"),
        (&unknown_dry_run, JSON, &good, 422, "Invalid"),
    ];
    for (path, media_type, body, code, reason) in posts {
        owner.send_body(Method::POST, path, media_type, body).refused(code, reason);
    }

    owner.patch(&format!("{JOBS}/nope"), &json!({})).refused(404, "NotFound");
    owner.get("/apis/apps/v1/namespaces/default/deployments").refused(404, "NotFound");
    owner.delete("/apis").refused(404, "NotFound");
    owner.get(&format!("{JOBS}?watch=1&resourceVersion=999999999999999")).refused(504, "Timeout");
    for query in [
        "resourceVersion=x&watch=1",
        "labelSelector=a%20in%20b",
        "limit=1&continue=zzz",
        "limit=%zz",
    ] {
        owner.get(&format!("{JOBS}?{query}")).refused(400, "BadRequest");
    }
    assert_eq!(owner.get(JOBS).ok()["items"], json!([]));
}

#[test]
fn patches_are_checked_and_a_dry_run_changes_nothing() {
    let server = Server::start();
    let owner = &server.owner;
    assert_eq!(owner.post(JOBS, &job()).code, 201);
    let path = format!("{JOBS}/raw");
    for (patch, media_type, code) in [
        ("{}", "application/strategic-merge-patch+json", 415),
        ("[]", MERGE_PATCH, 400),
        ("{}", JSON_PATCH, 400),
        (r#"[{"op": "test", "path": "/kind", "value": "x"}]"#, JSON_PATCH, 422),
        (r#"{"metadata": {"name": "other"}}"#, MERGE_PATCH, 400),
        (r#"{"metadata": {"uid": "other"}}"#, MERGE_PATCH, 409),
        (r#"{"metadata": {"resourceVersion": "1"}}"#, MERGE_PATCH, 409),
        (r#"{"spec": {"pytorchReplicaSpecs": {"Worker": {"replicas": -9}}}}"#, MERGE_PATCH, 422),
        (r#"{"metadata": {"labels": {"a": "b"}}}"#, MERGE_PATCH, 200),
    ] {
        let reply = owner.send_body(Method::PATCH, &path, media_type, patch);
        assert_eq!(reply.code, code, "{patch}: {}", reply.text());
    }

    let label = |value: &str| json!({"metadata": {"labels": {"a": value}}});
    let version = owner.get(&path).ok()["metadata"]["resourceVersion"].clone();
    let same = owner.patch(&path, &label("b")).ok();
    assert_eq!(same["metadata"]["resourceVersion"], version, "nothing has changed");
    let dry = owner.patch(&format!("{path}?dryRun=All"), &label("c")).ok();
    assert_eq!(dry["metadata"]["labels"]["a"], "c");
    assert_eq!(owner.get(&path).ok()["metadata"]["labels"]["a"], "b");
    assert_eq!(owner.delete(&format!("{path}?propagationPolicy=Orphan&dryRun=All")).code, 200);
    assert_eq!(owner.delete(&path).code, 200);

    let expired = owner.get(&format!("{JOBS}?watch=1&resourceVersion=1")).ok();
    assert_eq!(expired["object"]["code"], 410);
}

#[test]
fn a_request_needs_a_valid_token_and_tls() {
    let server = Server::start();
    for token in ["", "wrong"] {
        server.owner.with_token(token).get(JOBS).refused(401, "Unauthorized");
    }

    let (client, request) = server.owner.request(Method::GET, JOBS).build_split();
    let mut request = request.expect("a request");
    request.url_mut().set_scheme("http").expect("a scheme");
    let in_the_clear = reqwest::RequestBuilder::from_parts(client, request);
    server.owner.send(in_the_clear).refused(403, "Forbidden");
}

#[test]
fn a_client_of_the_model_registry_is_told_the_alternative() {
    let server = Server::start();
    let path = "/api/model_registry/v1alpha3/registered_models";
    for user in [&server.owner, &server.owner.with_token("unknown")] {
        let reply = user.get(path);
        reply.refused(404, "NotFound");
        assert!(reply.text().contains("`muster model`"), "{}", reply.text());
    }
}
