//! Tests of the validation and the conversion of queues.

use muster_model::queues::{PreemptionPolicy, Quota};
use muster_model::{Millis, ResourceName};
use serde_json::json;

use super::*;
use crate::admit::Rejection;
use crate::testing::{context, yaml};
use crate::{Resource, config_of};

const QUEUE: &str = "
apiVersion: kueue.x-k8s.io/v1beta1
kind: ClusterQueue
metadata:
  name: a
  annotations: {muster.dev/max-run-time: 2h, muster.dev/max-gpus-per-user: '4'}
spec:
  cohort: all
  namespaceSelector: {matchLabels: {team: a}}
  queueingStrategy: StrictFIFO
  flavorFungibility: {whenCanBorrow: Borrow, whenCanPreempt: Preempt}
  preemption: {reclaimWithinCohort: Any, borrowWithinCohort: {policy: LowerPriority}}
  resourceGroups:
    - coveredResources: [cpu, nvidia.com/gpu]
      flavors:
        - name: h100
          resources:
            - {name: cpu, nominalQuota: 1500m}
            - {name: nvidia.com/gpu, nominalQuota: 8, borrowingLimit: 2, lendingLimit: 4}
";

/// The errors of a manifest, or else its warnings.
fn findings(manifest: &Value) -> Vec<String> {
    match Resource::of_manifest(manifest).unwrap().admit(manifest, &context()) {
        Ok(admission) => admission.warnings().iter().map(ToString::to_string).collect(),
        Err(Rejection::Invalid { errors, .. }) => errors.iter().map(ToString::to_string).collect(),
        Err(other) => panic!("{other}"),
    }
}

#[track_caller]
fn assert_findings(manifest: &Value, expected: &[&str]) {
    let found = findings(manifest);
    let is_match = found.iter().zip(expected).all(|(text, part)| text.contains(part));
    assert!(is_match && found.len() == expected.len(), "{found:#?}");
}

#[test]
fn a_queue_of_the_older_version_becomes_configuration() {
    let manifest = yaml(QUEUE);
    assert_findings(&manifest, &[]);
    let config = config_of(&[manifest]);
    let queue = &config.queues[&QueueName("a".into())];
    assert_eq!(queue.member.parent, Some(CohortName("all".into())));
    let quotas = &queue.member.groups[0].flavors[0].quotas;
    assert_eq!(quotas[&ResourceName::cpu()].nominal, 1500);
    let gpus = Quota { nominal: 8, borrowing_limit: Some(2), lending_limit: Some(4) };
    assert_eq!(quotas[&ResourceName::nvidia_gpu()], gpus);
    assert!(queue.is_strict_fifo && queue.fungibility.preempts_early);
    assert_eq!(queue.preemption.within_queue, PreemptionPolicy::Never);
    assert_eq!(queue.preemption.while_borrowing_up_to, Some(i32::MAX));
    assert_eq!(queue.limits.max_run_time, Some(Millis::from_secs(7200)));
    assert_eq!(queue.limits.gpus_per_user, Some(4));
}

#[test]
fn all_mistakes_of_a_queue_are_reported_at_once() {
    let text = QUEUE
        .replace("  cohort: all\n", "")
        .replace("StrictFIFO", "strictFifo")
        .replace("reclaimWithinCohort: Any", "reclaimWithinCohort: Never")
        .replace("{name: cpu,", "{name: memory,")
        .replace(
            "nominalQuota: 8, borrowingLimit: 2, lendingLimit: 4",
            "nominalQuota: 0.5, lendingLimit: 4",
        );
    assert_findings(
        &yaml(&text),
        &[
            "must be one of coveredResources",
            "must be a whole number",
            "set spec.cohortName",
            "add a quota for cpu",
            "needs a reclaimWithinCohort",
            "spec.queueingStrategy",
        ],
    );
    let generous = QUEUE.replace("lendingLimit: 4", "lendingLimit: 9");
    assert_findings(&yaml(&generous), &["at most the nominalQuota"]);
}

#[test]
fn fields_without_effect_get_a_warning() {
    let spec = json!({"admissionChecks": ["approval"], "fairSharing": {"weight": 2}});
    let queue = json!({"apiVersion": API_VERSION, "kind": "ClusterQueue", "metadata": {"name": "a"}, "spec": spec});
    assert_findings(&queue, &["not acted on", "without a cohortName", "admits no job"]);
}

#[test]
fn other_objects_are_validated() {
    let object = |kind: &str, fields: &str| {
        let version = if kind == "SchedulerConfig" { "muster.dev/v1" } else { API_VERSION };
        yaml(&format!("{{apiVersion: {version}, kind: {kind}, metadata: {{name: x}}, {fields}}}"))
    };
    for (kind, fields, expected) in [
        ("LocalQueue", "spec: {}", &["spec.clusterQueue"][..]),
        ("ResourceFlavor", "spec: {nodeTaints: [{key: a}]}", &["not a valid taint effect"]),
        ("Topology", "spec: {levels: [{nodeLabel: a}, {nodeLabel: a}]}", &["its own label"]),
        ("Cohort", "spec: {fairSharing: {weight: -1}}", &["0 or a positive number"]),
        ("WorkloadPriorityClass", "value: 2147483648", &["32-bit"]),
        ("WorkloadPriorityClass", "value: -2147483648", &[]),
        ("SchedulerConfig", "spec: {maxRunTime: '90'}", &["named default", "with a unit"]),
        ("SchedulerConfig", "spec: {longJobs: {maxGPUs: 8}}", &["named default", "longerThan"]),
        ("SchedulerConfig", "spec: {longJobs: {longerThan: 1d}}", &["named default", "maxGPUs"]),
    ] {
        assert_findings(&object(kind, fields), expected);
    }
}

#[test]
fn the_objects_of_a_team_are_accepted_and_deleting_them_restores_the_default() {
    let team = Team { name: "a", namespace: "lab" };
    let mut queue = team.cluster_queue();
    let cohort = Setting::Set("shared".into());
    QueueChange { cohort, ..QueueChange::of_nvidia_gpus(8) }.apply(&mut queue).unwrap();
    let mut config = SchedulerConfig::default();
    let mut keys = Vec::new();
    for manifest in [Team::flavor(), queue, team.local_queue()] {
        assert_findings(&manifest, &[]);
        let text =
            |field: &str| manifest["metadata"][field].as_str().unwrap_or_default().to_owned();
        let resource = Resource::of_manifest(&manifest).unwrap().info().qualified();
        let key = ObjectKey { resource, namespace: text("namespace"), name: text("name") };
        assert!(update_config(&mut config, &key, Some(&manifest.to_string())));
        assert!(!update_config(&mut config, &key, Some(&manifest.to_string())));
        keys.push(key);
    }
    let namespace = muster_model::Namespace::new("lab").unwrap();
    assert_eq!(
        config.open_queue(&Default::default(), &namespace),
        Ok(Some(&QueueName("a".into())))
    );
    assert!(keys.iter().all(|key| update_config(&mut config, key, None)));
    assert_eq!(config, SchedulerConfig::default());
}

#[test]
fn every_resource_of_the_configuration_is_registered() {
    assert!(CONFIG_RESOURCES.iter().all(|name| Resource::stored_as(name).is_some()));
}

#[test]
fn queues_of_other_schedulers_are_refused_with_their_equivalent() {
    for version in ["scheduling.volcano.sh/v1beta1", "scheduling.run.ai/v2"] {
        let error = Resource::of_manifest(&json!({"apiVersion": version, "kind": "Queue"}));
        assert!(error.unwrap_err().to_string().contains("muster queue create"));
    }
}
