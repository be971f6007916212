use muster_model::{ArrayPolicy, RoleName};
use serde_json::json;

use super::*;
use crate::testing::{admit, admitted, context, errors, job, warnings, with, yaml};
use crate::{Admission, AdmitContext, Resource};

const WORKER: &str = "spec.pytorchReplicaSpecs.Worker.template.metadata";
const MASTER: &str = "spec.pytorchReplicaSpecs.Master.template.metadata";

fn batch_job(changes: &[(&str, Value)]) -> Value {
    let manifest = "{apiVersion: batch/v1, kind: Job, metadata: {name: sweep}, spec: {template: {spec: {restartPolicy: Never, containers: [{name: main, image: busybox}]}}}}";
    with(yaml(manifest), changes)
}

fn policy_of(manifest: &Value) -> SchedulingPolicy {
    admitted(manifest).gang.scheduling
}

#[test]
fn the_labels_of_kueue_apply_to_every_kind() {
    let pod = yaml(
        "{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{name: c, image: busybox}]}}",
    );
    let train_job = yaml(
        "{apiVersion: trainer.kubeflow.org/v1alpha1, kind: TrainJob, metadata: {name: t}, \
         spec: {runtimeRef: {name: torch-distributed}}}",
    );
    let labels = json!({QUEUE_LABEL: "team", PRIORITY_CLASS_LABEL: "high", "kueue.x-k8s.io/max-exec-time-seconds": "90"});
    let expected = SchedulingPolicy {
        queue: Some("team".into()),
        workload_priority_class: Some("high".into()),
        execution_limit: Some(Millis::from_secs(90)),
        ..SchedulingPolicy::default()
    };
    for plain in [job(), batch_job(&[]), pod, train_job] {
        let labelled = with(plain.clone(), &[("metadata.labels", labels.clone())]);
        assert_eq!(policy_of(&labelled), expected, "{}", plain["kind"]);
        assert_eq!(warnings(&labelled), warnings(&plain));
    }
}

#[test]
fn volcano_and_kai_name_queues_and_mark_jobs_as_preemptible() {
    for metadata in [
        json!({"annotations": {"scheduling.volcano.sh/queue-name": "q", "volcano.sh/preemptable": "true"}}),
        json!({"labels": {"kai.scheduler/queue": "q", "kai.scheduler/preemptibility": "preemptible"}}),
        json!({"labels": {QUEUE_LABEL: "q"}, "annotations": {PREEMPTIBLE: "Yes"}}),
    ] {
        let manifest = with(job(), &[(WORKER, metadata)]);
        let policy = policy_of(&manifest);
        assert_eq!((policy.queue.as_deref(), policy.preemptible), (Some("q"), true));
        assert_eq!(warnings(&manifest), Vec::<String>::new());
    }
}

#[test]
fn what_has_no_effect_gets_a_warning_and_the_job_is_accepted() {
    for (map, key, value, expected) in [
        ("annotations", "scheduling.k8s.io/group-name", "g", "the replicas of one job form a gang"),
        ("annotations", "kueue.x-k8s.io/podset-slice-size", "4", "not acted on"),
        ("annotations", "volcano.sh/cooldown-time", "60s", "not acted on"),
        ("annotations", QUEUE_LABEL, "q", "it is a label"),
        ("annotations", REQUIRED_TOPOLOGY_ANNOTATION, "a b", "use the key of a node label"),
        (
            "labels",
            "kai.scheduler/preemptibility",
            "semi-preemptible",
            "use preemptible or non-preemptible",
        ),
        ("labels", "kueue.x-k8s.io/max-exec-time-seconds", "0", "at least 1"),
    ] {
        let manifest = with(job(), &[(WORKER, json!({map: {key: value}}))]);
        let found = warnings(&manifest);
        assert!(
            found.len() == 1 && found[0].contains(key) && found[0].contains(expected),
            "{found:?}"
        );
        assert_eq!(policy_of(&manifest), SchedulingPolicy::default());
    }
    let two = [
        ("metadata.labels", json!({QUEUE_LABEL: "a"})),
        ("spec.runPolicy.schedulingPolicy.queue", json!("b")),
    ];
    assert!(warnings(&with(job(), &two))[0].contains("the queues a and b; a applies"));
}

#[test]
fn topology_applies_to_a_role_unless_all_roles_form_a_group() {
    let rack = TopologyRequest::Required("rack".into());
    let alone = json!({"annotations": {REQUIRED_TOPOLOGY_ANNOTATION: "rack"}});
    let policy = policy_of(&with(job(), &[(WORKER, alone)]));
    assert_eq!(policy.role_topology, BTreeMap::from([(RoleName("Worker".into()), rack.clone())]));
    let grouped = json!({"annotations": {REQUIRED_TOPOLOGY_ANNOTATION: "rack", "kueue.x-k8s.io/podset-group-name": "g"}});
    let policy = policy_of(&with(job(), &[(WORKER, grouped.clone()), (MASTER, grouped)]));
    assert_eq!((policy.topology, policy.role_topology.len()), (Some(rack), 0));
}

#[test]
fn gates_and_the_queue_can_be_changed() {
    let gated = batch_job(&[(
        "spec.template.spec.schedulingGates",
        json!([{"name": "example.org/approval"}]),
    )]);
    let stored = admitted(&gated);
    assert_eq!(stored.gang.scheduling.gates, ["example.org/approval"]);
    let resource = Resource::of_manifest(&gated).unwrap();
    let change = |changes: &[(&str, Value)]| {
        let new = with(stored.manifest.clone(), changes);
        assert!(resource.keeps_gang(&stored.manifest, &new));
        match resource.admit_change(&stored.manifest, &Value::Null, &new, &context()) {
            Ok(Some(Admission::Job(job))) => job.gang.scheduling,
            other => panic!("{other:?}"),
        }
    };
    assert!(change(&[("spec.template.spec.schedulingGates", Value::Null)]).gates.is_empty());
    assert_eq!(
        change(&[("metadata.labels", json!({QUEUE_LABEL: "q"}))]).queue.as_deref(),
        Some("q")
    );
    let class = change(&[("spec.template.spec.priorityClassName", json!("high"))]).priority_class;
    assert_eq!(class.as_deref(), Some("high"));
}

#[test]
fn dependencies_are_parsed_and_mistakes_are_refused() {
    let after = |text: &str| batch_job(&[("metadata.annotations", json!({AFTER: text}))]);
    let dependencies = policy_of(&after("a, afterany:PyTorchJobs/b,failure:c")).dependencies;
    let texts: Vec<String> = dependencies.iter().map(ToString::to_string).collect();
    assert_eq!(texts, ["a", "any:pytorchjob/b", "failure:c"]);
    assert_eq!(errors(&after("later:a,B,secret/c")).len(), 3);
}

#[test]
fn a_job_is_an_array_if_its_pods_need_not_start_together() {
    let array = |completions: u32, scheduling: Value| {
        let sizes = [("spec.completions", json!(completions)), ("spec.parallelism", json!(4))];
        let gang = admitted(&with(batch_job(&sizes), &[("spec.scheduling", scheduling)])).gang;
        (gang.scheduling.array.is_some(), gang.parallelism)
    };
    assert_eq!(array(9, Value::Null), (true, Some(4)));
    assert_eq!(array(4, Value::Null), (false, None));
    assert_eq!(array(4, json!({"schedulingPolicy": {"basic": {}}})), (true, Some(4)));
    assert_eq!(array(9, json!({"schedulingPolicy": {"gang": {}}})), (false, Some(4)));
    assert_eq!(
        array(9, json!({"schedulingConstraints": {"topology": [{"key": "rack"}]}})),
        (false, Some(4))
    );

    let limits = [
        ("spec.backoffLimitPerIndex", json!(1)),
        ("spec.maxFailedIndexes", json!(2)),
        ("spec.template.spec.activeDeadlineSeconds", json!(3)),
    ];
    assert_eq!(warnings(&batch_job(&limits)).len(), 3);
    let gang = admitted(&with(batch_job(&limits), &[("spec.completions", json!(9))])).gang;
    let expected =
        ArrayPolicy { time_limit: Some(Millis(3000)), backoff_limit: Some(1), max_failed: Some(2) };
    assert_eq!((gang.scheduling.array, gang.run_policy.backoff_limit), (Some(expected), None));
}

#[test]
fn a_job_takes_the_fields_of_the_pod_group_that_it_names() {
    let manifest =
        batch_job(&[("spec.template.spec.schedulingGroup", json!({"podGroupName": "g"}))]);
    assert!(warnings(&manifest)[0].contains("there is no PodGroup"));
    let group = json!({
        "priorityClassName": "high",
        "schedulingPolicy": {"gang": {"minCount": 2}},
        "schedulingConstraints": {"topology": [{"key": "rack"}]},
    });
    let job = admit(
        &manifest,
        &AdmitContext { pod_groups: [("g".to_owned(), group)].into(), ..context() },
    )
    .unwrap();
    assert_eq!(job.gang.scheduling.priority_class.as_deref(), Some("high"));
    assert_eq!(job.gang.scheduling.topology, Some(TopologyRequest::Required("rack".into())));
    assert!(job.warnings[0].to_string().contains("does not wait for others"));
}

#[test]
fn a_created_job_inherits_only_what_it_does_not_set() {
    let owner = json!({"metadata": {"labels": {QUEUE_LABEL: "q", PRIORITY_CLASS_LABEL: "low", "other": "x"}}});
    let mut step =
        batch_job(&[("spec.template.metadata.labels", json!({PRIORITY_CLASS_LABEL: "high"}))]);
    inherit_scheduling(&owner, &mut step);
    assert_eq!(step["metadata"]["labels"], json!({QUEUE_LABEL: "q"}));
}
