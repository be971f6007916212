//! Resource quotas and priority classes.

use muster_model::ErrorCode;
use muster_tests::Job;
use serde_json::{Value, json};

use crate::fixture::{JOBS, Reply, Server, error_code};

const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";

fn quota(name: &str, hard: &Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": name},
        "spec": {"hard": hard},
    })
}

/// As in Kubernetes, only the message has the quota's name and the amounts.
#[track_caller]
fn assert_exceeds(reply: &Reply, amounts: &str) {
    reply.refused(403, "Forbidden");
    assert!(reply.text().contains(amounts), "{}", reply.text());
}

#[test]
fn a_quota_limits_what_the_jobs_of_a_namespace_ask_for() {
    let server = Server::start();
    let owner = &server.owner;
    let hard = json!({"pods": "2", "count/pytorchjobs.kubeflow.org": "2"});
    owner.post(QUOTAS, &quota("few", &hard)).ok();
    let unknown = owner.post(QUOTAS, &quota("other", &json!({"services": "2"})));
    assert_eq!(unknown.refused(422, "Invalid")["causes"][0]["field"], "spec.hard.services");

    let job = |name: &str| Job::shell(name, 1, "true").manifest();
    owner.post(JOBS, &job("first")).ok();
    let second = owner.post(JOBS, &job("second"));
    assert_exceeds(&second, "exceeded quota: few, requested: pods=2, used: pods=2");
    assert_eq!(error_code(owner.try_apply(job("second"))), ErrorCode::QUOTA_EXCEEDED);
    let status = &owner.get(&format!("{QUOTAS}/few")).ok()["status"];
    assert_eq!([&status["used"]["pods"], &status["hard"]["pods"]], ["2", "2"]);

    // A suspended job counts towards the job quota, but not towards the pod quota.
    let suspend = |suspend: bool| {
        owner.patch(&format!("{JOBS}/first"), &json!({"spec": {"runPolicy": {"suspend": suspend}}}))
    };
    suspend(true).ok();
    owner.post(JOBS, &job("second")).ok();
    assert_exceeds(&suspend(false), "exceeded quota");
    assert_exceeds(&owner.post(JOBS, &job("third")), "PyTorchJob=1, used: PyTorchJob=2");
}

#[test]
fn a_class_is_reserved_by_an_annotation_or_limited_by_a_quota() {
    let server = Server::start();
    let _node = server.node("first");
    let owner = &server.owner;
    owner.apply(
        "
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: reserved, annotations: {muster.dev/allowed-namespaces: production}}
value: 100
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: high}
value: 10
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: one-high}
spec:
  hard: {pods: 1}
  scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: [high]}]}
",
    );
    let in_class = |name: &str, class: &str| {
        let job = Job::shell(name, 0, "true");
        job.each_template(|template| template["spec"]["priorityClassName"] = class.into())
            .manifest()
    };

    owner.apply(in_class("reserved", "reserved"));
    owner.apply(in_class("typo", "hihg"));
    owner.apply(in_class("first", "high"));
    assert_exceeds(&owner.post(JOBS, &in_class("second", "high")), "one-high");

    owner.wait_for_reason("reserved", "ForbiddenPriorityClass");
    let wait = owner.wait_for_reason("typo", "UnknownPriorityClass").wait;
    assert!(wait.contains("high") && !wait.contains("reserved"), "it names usable classes: {wait}");
    assert_eq!(owner.object("quota", "one-high").unwrap()["status"]["used"]["pods"], "1");
}
