//! What is accepted with a warning.

use serde_json::json;

use crate::testing::{errors, job, warnings, with};

#[test]
fn a_plain_job_has_none() {
    assert_eq!(warnings(&job()), Vec::<String>::new());
    let common = [
        ("C.imagePullPolicy", json!("Always")),
        ("W.serviceAccountName", json!("default")),
        ("W.schedulerName", json!("default-scheduler")),
        ("W.securityContext", json!({})),
        ("W.tolerations", json!([])),
        ("W.hostNetwork", json!(true)),
        ("spec.pytorchReplicaSpecs.Worker.template.metadata.creationTimestamp", json!(null)),
    ];
    assert_eq!(warnings(&with(job(), &common)), Vec::<String>::new());
}

#[test]
fn unknown_fields_are_kept_and_named() {
    let unknown = with(
        job(),
        &[
            ("Spec", json!({})),
            ("metadata.label", json!({})),
            ("spec.runpolicy", json!({})),
            ("spec.pytorchReplicaSpecs.Worker.replica", json!(2)),
            ("C.imagepullpolicy", json!("Always")),
            ("C.resources", json!({"limit": {}})),
            ("W.bogus", json!(1)),
        ],
    );
    insta::assert_snapshot!(warnings(&unknown).join("\n"), @r#"
    unknown field "metadata.label"; did you mean "labels"?
    unknown field "spec.pytorchReplicaSpecs.Worker.template.spec.containers[0].imagepullpolicy"; did you mean "imagePullPolicy"?
    unknown field "spec.pytorchReplicaSpecs.Worker.template.spec.containers[0].resources.limit"; did you mean "limits"?
    unknown field "spec.pytorchReplicaSpecs.Worker.template.spec.bogus"
    unknown field "spec.pytorchReplicaSpecs.Worker.replica"; did you mean "replicas"?
    unknown field "spec.runpolicy"; did you mean "runPolicy"?
    unknown field "Spec"; did you mean "spec"?
    "#);
}

#[test]
fn what_is_not_acted_on_is_named_once() {
    let pods = json!({"requiredDuringSchedulingIgnoredDuringExecution": []});
    let ignored = with(
        job(),
        &[
            ("M.affinity.podAffinity", pods.clone()),
            ("W.affinity.podAffinity", pods),
            (
                "W.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution",
                json!([{"weight": 1}]),
            ),
            ("W.nodeName", json!("a")),
            ("W.securityContext", json!({"runAsUser": 1000})),
            ("C.securityContext", json!({"privileged": true})),
            ("C.lifecycle", json!({"preStop": {"exec": {"command": ["a"]}}})),
            ("C.restartPolicy", json!("Always")),
            ("C.ports", json!([{"containerPort": 1, "hostPort": 1}])),
            (
                "spec.runPolicy.schedulingPolicy",
                json!({"minAvailable": 1, "minResources": {"cpu": 1}, "scheduleTimeoutSeconds": 9}),
            ),
            (
                "spec.elasticPolicy",
                json!({"minReplicas": 1, "maxReplicas": 3, "metrics": [{"type": "Resource"}]}),
            ),
        ],
    );
    insta::assert_snapshot!(warnings(&ignored).join("\n"), @"
    spec.pytorchReplicaSpecs.Master.template.spec.affinity.podAffinity (and in 1 more place): accepted, but not acted on
    spec.pytorchReplicaSpecs.Worker.template.spec.containers[0].securityContext.privileged: accepted, but not acted on
    spec.pytorchReplicaSpecs.Worker.template.spec.containers[0].lifecycle: accepted, but not acted on
    spec.pytorchReplicaSpecs.Worker.template.spec.containers[0].ports[0].hostPort: accepted, but not acted on
    spec.pytorchReplicaSpecs.Worker.template.spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution: accepted, but not acted on
    spec.pytorchReplicaSpecs.Worker.template.spec.nodeName: accepted, but not acted on; use nodeSelector
    spec.runPolicy.schedulingPolicy.minAvailable: accepted, but not acted on; Muster always places the whole gang or nothing
    spec.runPolicy.schedulingPolicy.minResources: accepted, but not acted on; Muster always places the whole gang or nothing
    spec.runPolicy.schedulingPolicy.scheduleTimeoutSeconds: accepted, but not acted on; use activeDeadlineSeconds
    spec.elasticPolicy.metrics: accepted, but not acted on; the gang grows to Worker.replicas when there is room
    spec.pytorchReplicaSpecs.Worker.template.spec.containers[0].restartPolicy: accepted, but not acted on; use the replica's restartPolicy
    ");
}

#[test]
fn surprises_are_explained() {
    let odd = with(
        job(),
        &[
            ("W.restartPolicy", json!("Never")),
            ("C.resources.limits", json!({"memory": "512m"})),
            ("C.command", json!(null)),
            ("spec.elasticPolicy", json!({"minReplicas": 1, "maxReplicas": 2, "standalone": true})),
        ],
    );
    insta::assert_snapshot!(warnings(&odd).join("\n"), @r#"
    spec.pytorchReplicaSpecs.Worker.template.spec.containers[0].resources.limits.memory: "512m" is not a whole number of bytes; M or Mi was probably meant
    spec.pytorchReplicaSpecs.Worker.template.spec.restartPolicy: Worker.restartPolicy is used instead
    spec.pytorchReplicaSpecs.Worker.replicas: the Master and the Workers are 3 nodes to torchrun, but elasticPolicy allows 1 to 2
    spec.elasticPolicy.standalone: every replica trains alone, without the others
    "#);
}

#[test]
fn a_manifest_full_of_mistakes_is_answered_with_a_bounded_list() {
    let many: Vec<_> = (0..5_000).map(|i| json!({"name": format!("a={i}")})).collect();
    let found = errors(&with(job(), &[("C.env", many.into())]));
    assert_eq!(found.len(), 101);
    assert!(found[100].ends_with("4900 more problems are not listed"), "{}", found[100]);
}

#[test]
fn the_interface_that_every_pod_has_is_warned_of() {
    for (interface, count) in [("eth0", 1), ("ib0", 0)] {
        let env = json!([{"name": "NCCL_SOCKET_IFNAME", "value": interface}]);
        assert_eq!(warnings(&with(job(), &[("C.env", env)])).len(), count);
    }
}
