//! Turns a required anti-affinity by host name among a job's own replicas into [`SPREAD`].
//!
//! Kubernetes leaves such pods pending if it has too few nodes. Muster runs them, and warns that
//! they share a node.

use muster_apimachinery::selects;
use muster_model::annotations::SPREAD;
use muster_model::{GangSpec, JobKey, JobName, Namespace, VolumeSource};
use serde_json::{Value, json};

use crate::jobs::kind::Job;
use crate::jobs::kinds::replica_labels;
use crate::parse::cursor::{JsonCursor, items};
use crate::parse::findings::Findings;

const FIELD: &str = "podAntiAffinity";
const HOST_NAME_LABEL: &str = "kubernetes.io/hostname";

/// Spreads the roles whose replicas must avoid each other. `pod_specs` has the `spec` of each
/// role's pod template.
pub(super) fn apply(job: &Job<'_>, gang: &mut GangSpec, pod_specs: &[JsonCursor<'_>]) {
    // Only replicas on one node are sure to see the same files in these volumes.
    let mut volumes = gang.roles.iter().flat_map(|role| &role.pod.volumes);
    if volumes
        .any(|it| matches!(it.source, VolumeSource::Claim { .. } | VolumeSource::HostPath { .. }))
    {
        return;
    }
    let Ok(namespace) = Namespace::new(job.namespace) else { return };
    let Ok(name) = JobName::new(job.name) else { return };
    let key = JobKey { namespace, kind: job.kind_info.job_kind(), name };

    let mut spread = Vec::new();
    for (owner, pod_spec) in pod_specs.iter().enumerate() {
        for selector in selectors(pod_spec, job.namespace) {
            // One replica stands for its role. A role avoids itself only if it has a second one.
            let selected = gang.ranks().filter(|(rank, role, index)| {
                *index == u32::from(role.0 == owner)
                    && selects(selector, &json!(replica_labels(&key, gang, *rank)))
            });
            spread.extend(selected.flat_map(|(_, role, _)| [owner, role.0]));
        }
    }
    for role in spread {
        let annotations = &mut gang.roles[role].pod.annotations;
        annotations.entry(SPREAD.to_owned()).or_insert_with(|| "true".to_owned());
    }
}

/// Replaces the warning that the field has no effect, if the gang is spread.
pub(crate) fn describe_effect(gang: &GangSpec, findings: &mut Findings) {
    if gang.roles.iter().any(|role| role.pod.options().spread()) {
        findings.acted_on_in_part(
            FIELD,
            "the job's replicas get different nodes as long as there are enough; other pods are \
             not avoided",
        );
    }
}

/// Returns the label selectors of the required terms by host name that cover a namespace.
fn selectors<'m>(pod_spec: &JsonCursor<'m>, namespace: &str) -> Vec<&'m Value> {
    let terms = pod_spec.field("affinity").field(FIELD);
    let terms = terms.field("requiredDuringSchedulingIgnoredDuringExecution");
    let applies = |term: &&Value| {
        let namespaces = items(&term["namespaces"]);
        let has_namespace = namespaces.iter().any(|name| name == namespace)
            || term["namespaceSelector"] == json!({})
            || namespaces.is_empty() && term["namespaceSelector"].is_null();
        has_namespace
            && term["topologyKey"] == HOST_NAME_LABEL
            && term["labelSelector"].is_object()
            && items(&term["mismatchLabelKeys"]).is_empty()
    };
    let terms = terms.value().into_iter().flat_map(items);
    terms.filter(applies).map(|term| &term["labelSelector"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WarningKind;
    use crate::testing::{admitted, job, with};

    const TERMS: &str = "W.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution";

    fn avoiding(label: &str, value: &str, topology: &str) -> Value {
        let term =
            json!({"topologyKey": topology, "labelSelector": {"matchLabels": {label: value}}});
        with(job(), &[(TERMS, json!([term]))])
    }

    /// Returns whether the Master and the Workers are spread, and checks that the warning agrees.
    fn spread(manifest: &Value) -> Vec<bool> {
        let job = admitted(manifest);
        let roles: Vec<_> = job.gang.roles.iter().map(|role| role.pod.options().spread()).collect();
        let is_ignored = matches!(job.warnings[0].kind, WarningKind::NotActedOn { .. });
        assert_eq!(is_ignored, !roles.contains(&true), "{:?}", job.warnings);
        roles
    }

    #[test]
    fn a_term_by_host_name_spreads_the_roles_that_it_keeps_apart() {
        let role = "training.kubeflow.org/replica-type";
        let name = "training.kubeflow.org/job-name";
        assert_eq!(spread(&avoiding(role, "worker", HOST_NAME_LABEL)), [false, true]);
        assert_eq!(spread(&avoiding(name, "ddp", HOST_NAME_LABEL)), [true, true]);
        assert_eq!(spread(&avoiding(name, "other", HOST_NAME_LABEL)), [false, false]);
        assert_eq!(spread(&avoiding(name, "ddp", "topology.kubernetes.io/zone")), [false, false]);
    }

    #[test]
    fn replicas_that_share_a_claim_stay_together() {
        let claim = [
            (
                "W.volumes",
                json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]),
            ),
            ("C.volumeMounts", json!([{"name": "data", "mountPath": "/data"}])),
        ];
        let manifest = avoiding("training.kubeflow.org/job-name", "ddp", HOST_NAME_LABEL);
        assert_eq!(spread(&with(manifest, &claim)), [false, false]);
    }
}
