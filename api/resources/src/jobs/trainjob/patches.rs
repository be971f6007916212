//! Applies a job's patches to its runtime's pod templates. Three trainer releases have different
//! fields for them: `podSpecOverrides` (2.0), `podTemplateOverrides` (2.1) and `runtimePatches`
//! (2.2 and later). Patches are merged in order.

use muster_model::is_dns1123_subdomain;
use serde_json::{Map, Value, json};

use super::blueprint::{NODE, Step};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods::merge::merge;

/// Containers whose variables must be set through dedicated fields of the job.
const OWN_ENV: [&str; 3] = [NODE, "dataset-initializer", "model-initializer"];

/// Applies all patches of the job.
pub(super) fn apply(spec: &JsonCursor<'_>, steps: &mut [Step], findings: &mut Findings) {
    for patch in spec.field("podSpecOverrides").items() {
        let mut flat = patch.value().and_then(Value::as_object).cloned().unwrap_or_default();
        flat.shift_remove("targetJobs");
        let template = json!({"spec": flat});
        apply_to_targets(&patch, &template, steps, findings);
    }
    for patch in spec.field("podTemplateOverrides").items() {
        let field = |name: &str| patch.field(name).value().cloned();
        let fields = ["metadata", "spec"].into_iter();
        let template: Map<String, Value> =
            fields.filter_map(|name| Some((name.to_owned(), field(name)?))).collect();
        apply_to_targets(&patch, &Value::Object(template), steps, findings);
    }
    for patch in spec.field("runtimePatches").items() {
        check_manager(&patch.field("manager"), findings);
        let set = patch.field("trainingRuntimeSpec").field("template").field("spec");
        for job in set.field("replicatedJobs").items() {
            let template = job.field("template").field("spec").field("template");
            let name = job.field("name");
            let Some(step) = target(&name, steps, findings) else { continue };
            if let Some(value) = template.value() {
                check_containers(&template.field("spec"), step, findings);
                merge(&mut step.job["template"], value);
            }
        }
    }
}

fn apply_to_targets(
    patch: &JsonCursor<'_>,
    template: &Value,
    steps: &mut [Step],
    findings: &mut Findings,
) {
    let targets = patch.field("targetJobs");
    if targets.items().next().is_none() {
        for step in steps.iter_mut() {
            merge(&mut step.job["template"], template);
        }
    }
    for named in targets.items() {
        let spec = match patch.field("spec") {
            spec if spec.is_set() => spec,
            _ => patch.clone(),
        };
        if let Some(step) = target(&named.field("name"), steps, findings) {
            check_containers(&spec, step, findings);
            merge(&mut step.job["template"], template);
        }
    }
}

/// The step of this name.
fn target<'s>(
    name: &JsonCursor<'_>,
    steps: &'s mut [Step],
    findings: &mut Findings,
) -> Option<&'s mut Step> {
    let Some(text) = name.nonempty() else {
        findings.required(name.path(), "name a job of the runtime");
        return None;
    };
    match steps.iter().position(|step| step.name == text) {
        Some(index) => steps.get_mut(index),
        None => {
            let known: Vec<&str> = steps.iter().map(|step| step.name.as_str()).collect();
            findings.not_supported(name.path(), text, &known);
            None
        }
    }
}

/// Rejects patches that add containers, or that set variables for which the job has
/// dedicated fields.
fn check_containers(spec: &JsonCursor<'_>, step: &mut Step, findings: &mut Findings) {
    for list in ["containers", "initContainers"] {
        for patch in spec.field(list).items() {
            let name = patch.field("name");
            let known: Vec<String> = step
                .containers(list)
                .into_iter()
                .flatten()
                .filter_map(|container| container["name"].as_str().map(str::to_owned))
                .collect();
            match name.nonempty() {
                None => findings.required(name.path(), "name a container of the runtime"),
                Some(text) if !known.iter().any(|known| known == text) => {
                    let known: Vec<&str> = known.iter().map(String::as_str).collect();
                    findings.not_supported(name.path(), text, &known);
                }
                Some(text) if OWN_ENV.contains(&text) && patch.field("env").is_set() => {
                    let advice = match text {
                        NODE => "use spec.trainer.env",
                        _ => "use spec.initializer",
                    };
                    findings.forbidden(patch.field("env").path(), advice);
                }
                Some(_) => {}
            }
        }
    }
}

/// Validates a patch's manager: a domain-prefixed path such as `example.org/team`.
fn check_manager(manager: &JsonCursor<'_>, findings: &mut Findings) {
    match manager.nonempty() {
        None => findings
            .required(manager.path(), "name the manager of the patch, such as example.org/team"),
        Some(text) => {
            let parts = text.split_once('/');
            if !parts.is_some_and(|(domain, rest)| is_dns1123_subdomain(domain) && !rest.is_empty())
            {
                findings.invalid(
                    manager.path(),
                    text,
                    "must be a domain-prefixed path, such as example.org/team",
                );
            }
        }
    }
}
