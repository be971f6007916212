//! Resolves `fieldRef` paths, with which a container reads facts about its replica.

use muster_model::LaunchSpec;

use super::environment::NodeFacts;

/// The index of a pod among those of its Job (`k8s.io/api/batch/v1`).
const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";

/// The value of a field path, `None` for a path that is not known. A label or annotation that is
/// not set has the empty value, as in Kubernetes.
///
/// The labels are those that the coordinator sends: of the template, and of the job's kind. The
/// index of a pod among those of its Job is an annotation, too.
pub fn field_value(path: &str, spec: &LaunchSpec, node: &NodeFacts) -> Option<String> {
    Some(match path {
        "metadata.name" => spec.name.clone(),
        "metadata.namespace" => spec.job.namespace.to_string(),
        "metadata.uid" if spec.role.has_job_identity() => spec.job_uid.to_string(),
        "metadata.uid" => format!("{}-{}-{}", spec.job_uid, spec.id.rank, spec.fence.attempt),
        "spec.nodeName" => node.name.clone(),
        "spec.serviceAccountName" => "default".into(),
        "status.podIP" | "status.podIPs" | "status.hostIP" | "status.hostIPs" => {
            node.address.clone()
        }
        other => {
            let pod = &spec.role.pod;
            if let Some(key) = subscript(other, "metadata.labels") {
                pod.labels.get(key).cloned().unwrap_or_default()
            } else {
                let key = subscript(other, "metadata.annotations")?;
                let index = if key == COMPLETION_INDEX { pod.labels.get(key) } else { None };
                pod.annotations.get(key).or(index).cloned().unwrap_or_default()
            }
        }
    })
}

/// The key in `field['key']`.
fn subscript<'a>(path: &'a str, field: &str) -> Option<&'a str> {
    path.strip_prefix(field)?.strip_prefix("['")?.strip_suffix("']")
}
