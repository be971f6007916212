//! Every API leaves lines in the audit log.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;

use muster_tests::{Instance, Members, until};
use serde_json::{Value, json};

use super::{as_user, assert_fails, cluster, submit, wait_for_role, wait_until_running, write};
use crate::kubernetes::Clients;

const SECRET: &str = "canary-value";

fn read(instance: &Instance, file: &str) -> String {
    std::fs::read_to_string(instance.data().join("audit").join(file)).unwrap_or_default()
}

/// Returns the lines of a file that have all of these fields.
fn matching(instance: &Instance, file: &str, fields: &Value) -> Vec<Value> {
    let text = read(instance, file);
    let lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let fields = fields.as_object().expect("an object");
    lines.filter(|line| fields.iter().all(|(name, value)| line[name] == *value)).collect()
}

fn wait_for_line(instance: &Instance, file: &str, fields: &Value) -> Value {
    until(&format!("{file} has {fields}"), || matching(instance, file, fields).pop())
}

/// Sends a POST without TLS, as the web page does, and returns the body of the response.
fn post(instance: &Instance, target: &str, bearer: &str) -> String {
    let mut stream = TcpStream::connect(instance.http()).expect("it listens");
    let headers = format!("Host: localhost\r\nConnection: close\r\nAuthorization: Bearer {bearer}");
    write!(stream, "POST {target} HTTP/1.1\r\n{headers}\r\n\r\n").expect("it reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("it answers");
    response.split_once("\r\n\r\n").expect("a body").1.to_owned()
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn changes_execs_and_refusals_of_every_api_are_recorded_without_secrets() {
    let Some(clients) = Clients::of(cluster(&["ada", "eve"])) else { return };
    let instance = &clients.instance;
    let changed = |fields: Value| wait_for_line(instance, "changes.log", &fields);
    let refused = |fields: Value| wait_for_line(instance, "refusals.log", &fields);
    instance.muster(&["team", "create", "vision", "--owner", "ada"]).ok();
    wait_for_role(instance, "ada", "admin");
    changed(json!({"user": "operator", "action": "Trust/CreateToken", "name": "user-ada"}));

    submit(instance, "ada", "train", 0);
    changed(json!({
        "user": "ada", "source": "127.0.0.1", "api": "grpc", "action": "Muster/Apply", "result": "ok",
        "resource": "pytorchjobs.kubeflow.org", "namespace": "vision", "name": "train", "effect": "created",
    }));
    wait_until_running(instance, "train");
    as_user(instance, "ada", &["exec", "train", "--", "echo", SECRET]).ok();
    changed(json!({"user": "ada", "action": "Muster/Exec", "name": "train", "detail": "echo"}));
    assert_fails(&as_user(instance, "eve", &["get", "secret", "key"]), "cannot");
    refused(json!({"user": "eve", "resource": "secrets", "name": "key", "result": "denied"}));
    let invalid = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "bad"}, "data": {"a": SECRET}});
    assert_fails(&as_user(instance, "ada", &["apply", "-f", &write(instance, &invalid)]), "base64");
    refused(json!({"user": "ada", "name": "bad", "result": "refused"}));

    let kubectl = |user: &str, arguments: &[&str]| {
        clients.run(&[&["--as", user, "-n", "vision"], arguments].concat())
    };
    let create = ["create", "secret", "generic", "key", &format!("--from-literal=a={SECRET}")];
    assert_fails(&kubectl("eve", &create), "forbidden");
    refused(json!({"user": "eve", "api": "kubernetes", "name": "key", "code": "403"}));
    kubectl("ada", &create).ok();
    changed(json!({"user": "ada", "impersonator": "operator", "name": "key", "effect": "created"}));
    kubectl("ada", &["exec", "train-master-0", "--", "echo", SECRET]).ok();
    changed(
        json!({"api": "kubernetes", "name": "train-master-0", "detail": "echo", "result": "ok"}),
    );
    let stranger = clients.with_token(SECRET);
    assert_ne!(clients.run_with(&stranger, &["get", "--raw", "/api/v1/pods"]).code, 0);
    refused(json!({"user": "", "action": "GET /api/v1/pods", "code": "401"}));

    let experiment = write(instance, &json!({"display_name": "hidden", "namespace": "vision"}));
    let created =
        kubectl("ada", &["create", "--raw", "/apis/v2beta1/experiments", "-f", &experiment]);
    let id = created.ok().json()["experiment_id"].as_str().expect("an id").to_owned();
    changed(json!({"user": "ada", "api": "pipelines", "name": "hidden", "effect": "created"}));
    // Who knows only the id does not learn the name.
    let denial = kubectl("eve", &["get", "--raw", &format!("/apis/v2beta1/experiments/{id}")]);
    assert!(denial.code != 0 && !denial.stderr.contains("hidden"), "{denial:?}");
    refused(json!({"user": "eve", "api": "pipelines", "name": "hidden", "result": "denied"}));

    let link = instance.muster(&["web", "--no-open", "-o", "json"]).ok().json();
    let code = link["url"].as_str().and_then(|url| url.split("/login/").nth(1)).expect("a link");
    let login = post(instance, "/web/login", code.split('/').next().expect("a code"));
    let login: Value = serde_json::from_str(&login).expect("JSON");
    let node = instance.muster(&["nodes", "-o", "name"]).ok().stdout;
    let node = node.trim().trim_start_matches("node/");
    let session = login["session"].as_str().expect("a session");
    post(instance, &format!("/web/action?action=cordon&name={node}"), session);
    changed(json!({"user": "operator", "api": "web", "name": node, "detail": "cordon"}));
    instance.muster(&["nodes", "uncordon", node]).ok();
    changed(json!({"action": "Muster/CordonNode", "name": node, "detail": "uncordon"}));

    assert!(matching(instance, "changes.log", &json!({"action": "Muster/Get"})).is_empty());
    let token = std::fs::read_to_string(instance.data().join("ada")).expect("ada has a token");
    for file in ["changes.log", "refusals.log"] {
        let text = read(instance, file);
        assert!(
            [SECRET, session, token.trim()].iter().all(|secret| !text.contains(secret)),
            "{text}"
        );
        let metadata = std::fs::metadata(instance.data().join("audit").join(file));
        assert_eq!(metadata.expect("the file exists").permissions().mode() & 0o777, 0o600);
    }
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn the_leader_records_what_a_follower_has_received() {
    let mut members = Members::start(2);
    let follower = 1 - members.leader();
    let Some(clients) = Clients::of(members.instances.remove(follower)) else { return };
    clients
        .run(&["--as", "ada", "--as-group", "system:masters", "create", "configmap", "map"])
        .ok();

    let fields =
        json!({"user": "ada", "impersonator": "operator", "source": "127.0.0.1", "name": "map"});
    // The leadership may have moved meanwhile.
    let count = || {
        let logs = [&members.instances[0], &clients.instance];
        logs.iter().map(|member| matching(member, "changes.log", &fields).len()).sum::<usize>()
    };
    until("the change is recorded", || (count() > 0).then_some(()));
    assert_eq!(count(), 1);
}
