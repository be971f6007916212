//! The objects of a team's profile, and the limits that only admins of the cluster change.

use muster_model::ErrorCode;
use muster_tests::until;
use serde_json::{Value, json};

use crate::fixture::{RBAC, Server, error_code, role_binding, user_subject};

fn profile(name: &str, owner: &str, hard: &Value) -> Value {
    json!({
        "apiVersion": "kubeflow.org/v1beta1", "kind": "Profile", "metadata": {"name": name},
        "spec": {"owner": user_subject(owner), "resourceQuotaSpec": {"hard": hard}},
    })
}

#[test]
fn a_profile_restores_its_objects_and_leaves_an_older_namespace_behind() {
    let server = Server::start();
    let bob = server.user("bob", &[]);
    let admin = server.owner.in_namespace("vision");
    admin.apply(role_binding("bob", "ClusterRole", "kubeflow-edit", &user_subject("bob")));
    let hard = json!({"cpu": "2", "persistentvolumeclaims": "1"});
    let warnings = admin.apply(profile("vision", "Ada Lovelace", &hard)).warnings;
    for field in ["spec.owner", "persistentvolumeclaims"] {
        assert!(warnings.iter().any(|warning| warning.contains(field)), "{field}: {warnings:?}");
    }

    let quota = || admin.object("quota", "kf-resource-quota");
    let first = until("the quota exists", quota);
    assert_eq!(first["spec"]["hard"], json!({"cpu": "2"}));
    admin.remove("quota", "kf-resource-quota").unwrap();
    assert_ne!(until("the quota is back", quota)["metadata"]["uid"], first["metadata"]["uid"]);
    bob.wait_for_role("editor");

    admin.remove("profile", "vision").unwrap();
    until("the quota is gone", || quota().is_none().then_some(()));
    assert!(admin.object("rolebinding", "bob").is_some());
}

#[test]
fn only_admins_of_the_cluster_change_limits_and_accounts() {
    let server = Server::start();
    let ada = server.user("ada", &[]).in_namespace("vision");
    server.owner.apply(profile("vision", "ada", &json!({"requests.nvidia.com/gpu": "1"})));
    ada.wait_for_role("admin");

    // Ada gives herself everything that a namespace has to give.
    ada.apply(json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": "Role", "metadata": {"name": "all"},
        "rules": [{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}],
    }));
    let subject = user_subject("ada");
    ada.apply(role_binding("rules", "Role", "all", &subject));
    ada.apply(role_binding("role", "ClusterRole", "cluster-admin", &subject));
    let mut everywhere = role_binding("edit", "ClusterRole", "edit", &subject);
    everywhere["kind"] = "ClusterRoleBinding".into();
    server.owner.apply(everywhere);
    ada.wait_for_role("editor");

    let kueue = "/apis/kueue.x-k8s.io/v1beta2";
    for (root, kind, name) in [
        ("/api/v1/namespaces/vision".to_owned(), "resourcequotas", "kf-resource-quota"),
        (format!("{kueue}/namespaces/vision"), "localqueues", "default"),
        (kueue.to_owned(), "clusterqueues", "vision"),
        ("/api/v1".to_owned(), "namespaces", "vision"),
    ] {
        let path = format!("{root}/{kind}/{name}");
        ada.get(&path).ok();
        ada.patch(&path, &json!({"metadata": {"labels": {"a": "b"}}})).refused(403, "Forbidden");
        assert_eq!(error_code(ada.remove(kind, name)), ErrorCode::PERMISSION_DENIED, "{path}");
    }

    let object = |version: &str, kind: &str, name: &str| json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}});
    let mut class = object("scheduling.k8s.io/v1", "PriorityClass", "mine");
    class["value"] = 9.into();
    ada.post("/apis/scheduling.k8s.io/v1/priorityclasses", &class).refused(403, "Forbidden");

    let mut mapping = object("muster.dev/v1", "UnixAccount", "ada");
    mapping["spec"] = json!({"account": "bob", "uid": 1002});
    let mut as_root = object("v1", "Namespace", "vision");
    as_root["metadata"]["annotations"] = json!({muster_model::annotations::RUN_AS: "root"});
    let isolation = object("muster.dev/v1", "IsolationPolicy", "cluster");
    for manifest in [mapping, as_root, isolation, profile("other", "ada", &json!({}))] {
        assert_eq!(
            error_code(ada.try_apply(&manifest)),
            ErrorCode::PERMISSION_DENIED,
            "{manifest}"
        );
    }
}
