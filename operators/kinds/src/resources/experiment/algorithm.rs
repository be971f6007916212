//! Validates an experiment's search and early stopping algorithms.

use std::collections::BTreeSet;

use muster_tuning::stopping::Stopping;
use muster_tuning::{Place, Problem, Search};
use serde_json::Value;

use crate::experiment::{description, settings};
use crate::findings::Findings;
use crate::node::Node;

/// Validates the built-in algorithms; those in `services` validate their own input. Problems with
/// `invalid_parameters` are skipped, because they were already reported.
pub(super) fn check(
    spec: &Node<'_>,
    invalid_parameters: &BTreeSet<String>,
    services: &BTreeSet<String>,
    findings: &mut Findings,
) {
    let spec_value = spec.value().unwrap_or(&Value::Null);
    let algorithm = spec.field("algorithm");
    let is_service = |field: &str| {
        let name = spec_value[field]["algorithmName"].as_str().unwrap_or_default();
        services.contains(&format!("{field}/{name}"))
    };
    if is_named(&algorithm, findings)
        && !is_service("algorithm")
        && let Err(problems) = Search::new(&description(spec_value))
    {
        let is_reported = |problem: &Problem| matches!(&problem.place, Place::Parameter(name) if invalid_parameters.contains(name));
        let problems = problems.into_iter().filter(|problem| !is_reported(problem));
        problems.for_each(|problem| report(spec, &algorithm, problem, findings));
    }
    let stopping = spec.field("earlyStopping");
    if stopping.is_set()
        && is_named(&stopping, findings)
        && !is_service("earlyStopping")
        && let Err(problems) = Stopping::new(
            stopping.field("algorithmName").text().unwrap_or_default(),
            &settings(&spec_value["earlyStopping"]),
        )
    {
        problems.into_iter().for_each(|problem| report(spec, &stopping, problem, findings));
    }
}

fn is_named(algorithm: &Node<'_>, findings: &mut Findings) -> bool {
    let name = algorithm.field("algorithmName");
    if !algorithm.is_set() {
        findings.required(algorithm.path(), "must be specified");
    } else if name.nonempty().is_none() {
        findings.required(name.path(), "must be specified");
    }
    name.nonempty().is_some()
}

/// Reports a problem at the field where it can be fixed.
fn report(spec: &Node<'_>, algorithm: &Node<'_>, problem: Problem, findings: &mut Findings) {
    let field = match &problem.place {
        Place::Algorithm => algorithm.field("algorithmName"),
        Place::Setting(name) => match named(algorithm.field("algorithmSettings"), name) {
            Some(setting) => setting.field("value"),
            // A required setting is missing.
            None => {
                return findings
                    .required(algorithm.field("algorithmSettings").path(), problem.text);
            }
        },
        Place::Parameter(name) => named(spec.field("parameters"), name)
            .map_or_else(|| spec.field("parameters"), |parameter| parameter.field("feasibleSpace")),
        Place::MaxTrials => spec.field("maxTrialCount"),
        Place::Graph => spec.field("nasConfig").field("graphConfig"),
        Place::Operations => spec.field("nasConfig").field("operations"),
    };
    match field.value() {
        Some(value) if !value.is_object() && !value.is_array() => {
            findings.invalid(field.path(), value.clone(), problem.text);
        }
        Some(_) => findings.forbidden(field.path(), problem.text),
        None => findings.required(field.path(), problem.text),
    }
}

/// Finds a list entry by name. If there are duplicates, the last one wins.
fn named<'m>(list: Node<'m>, name: &str) -> Option<Node<'m>> {
    list.items().filter(|entry| entry.field("name").text() == Some(name)).last()
}
