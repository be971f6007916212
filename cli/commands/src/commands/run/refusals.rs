//! Refusals of the manifest that `muster run -- PROGRAM` generates, in terms of its flags.

use muster_client::api;
use muster_model::ErrorCode;

use crate::cluster::submit::code_of;

const CONTAINER: &str = "spec.pytorchReplicaSpecs.Worker.template.spec.containers[0]";
const ARRAY_CONTAINER: &str = "spec.template.spec.containers[0]";
const RAY_CONTAINERS: [&str; 2] = [
    "spec.rayClusterSpec.headGroupSpec.template.spec.containers[0]",
    "spec.rayClusterSpec.workerGroupSpecs[0].template.spec.containers[0]",
];

/// The flags behind the fields of [`CONTAINER`].
const CONTAINER_FLAGS: [(&str, &str); 6] = [
    (".image", "--image"),
    (".resources.limits.memory", "--memory"),
    (".resources.limits.cpu", "--cpus"),
    (".env", "--env"),
    (".envFrom", "--secret"),
    (".volumeMounts", "--volume"),
];

/// The flags behind other fields.
const JOB_FLAGS: [(&str, &str); 8] = [
    ("metadata.name", "--name"),
    ("spec.parameters", "--search"),
    ("spec.algorithm.algorithmName", "--algorithm"),
    ("spec.maxTrialCount", "--trials"),
    ("spec.pytorchReplicaSpecs.Worker.replicas", "--nodes"),
    ("spec.nprocPerNode", "--nproc-per-node"),
    ("spec.runPolicy.backoffLimit", "--max-restarts"),
    ("spec.runPolicy.activeDeadlineSeconds", "--time"),
];

/// Rewrites refusals to name flags instead of fields, and drops their position in a document that
/// the user has never seen.
pub(super) fn with_flags(mut refused: Vec<api::Refused>) -> Vec<api::Refused> {
    for refusal in &mut refused {
        refusal.document.clear();
        if code_of(refusal) == ErrorCode::INVALID_MANIFEST && !refusal.fields.is_empty() {
            let problems: Vec<String> = refusal.fields.iter().map(describe).collect();
            refusal.message = format!("the job is invalid:\n  {}", problems.join("\n  "));
        }
    }
    refused
}

fn describe(field: &api::FieldProblem) -> String {
    match flag_of(&field.path) {
        Some(flag) => format!("{flag}: {}", field.description),
        None => field.message.clone(),
    }
}

/// The flag that sets a field, or the list that the field is in.
fn flag_of(path: &str) -> Option<&'static str> {
    // The job of a search is the template of its trials.
    let path = path.strip_prefix("spec.trialTemplate.trialSpec.").unwrap_or(path);
    let (path, flags) = path
        .strip_prefix(CONTAINER)
        .or_else(|| path.strip_prefix(ARRAY_CONTAINER))
        .or_else(|| RAY_CONTAINERS.iter().find_map(|container| path.strip_prefix(container)))
        .map_or((path, &JOB_FLAGS[..]), |rest| (rest, &CONTAINER_FLAGS[..]));
    let is_within = |field| {
        path.strip_prefix(field).is_some_and(|rest: &str| rest.is_empty() || rest.starts_with('['))
    };
    flags.iter().find(|(field, _)| is_within(*field)).map(|(_, flag)| *flag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_fields_are_named_by_their_flags() {
        let field = |path: String, description: &str| api::FieldProblem {
            message: format!("{path}: wrong"),
            path,
            description: description.into(),
            ..Default::default()
        };
        let fields = vec![
            field(format!("{CONTAINER}.resources.limits.memory"), "wrong"),
            field(format!("{CONTAINER}.env[2].name"), "wrong"),
            field(format!("{CONTAINER}.imagePullPolicy"), "wrong"),
            field("spec.nprocPerNode".into(), "wrong"),
        ];
        let code = ErrorCode::INVALID_MANIFEST.to_string();
        let refused = with_flags(vec![api::Refused { code, fields, ..Default::default() }]);
        assert_eq!(
            refused[0].message.lines().map(str::trim).collect::<Vec<_>>(),
            [
                "the job is invalid:",
                "--memory: wrong",
                "--env: wrong",
                &format!("{CONTAINER}.imagePullPolicy: wrong"),
                "--nproc-per-node: wrong",
            ]
        );
    }
}
