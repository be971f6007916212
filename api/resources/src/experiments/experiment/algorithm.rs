//! Validates an experiment's search and early stopping algorithms.

use std::collections::BTreeSet;

use muster_tuning::stopping::Stopping;
use muster_tuning::{Place, Problem, Search};
use serde_json::Value;

use crate::experiments::{description, settings};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// Validates the built-in algorithms; those in `services` validate their own input. Problems with
/// `invalid_parameters` are skipped, because they were already reported.
pub(super) fn check(
    spec: &JsonCursor<'_>,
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
    if is_named(&algorithm, findings) && !is_service("algorithm") {
        match Search::new(&description(spec_value)) {
            Ok(search) => {
                for warning in search.warnings() {
                    findings.note(field_of(spec, &algorithm, &warning.place).path(), &warning.text);
                }
            }
            Err(problems) => {
                let is_reported = |problem: &Problem| match &problem.place {
                    Place::Parameter(name) => invalid_parameters.contains(name),
                    _ => false,
                };
                let problems = problems.into_iter().filter(|problem| !is_reported(problem));
                problems.for_each(|problem| report(spec, &algorithm, problem, findings));
            }
        }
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
        for problem in problems {
            report(spec, &stopping, problem, findings);
        }
    }
}

fn is_named(algorithm: &JsonCursor<'_>, findings: &mut Findings) -> bool {
    let name = algorithm.field("algorithmName");
    if !algorithm.is_set() {
        findings.required(algorithm.path(), "must be specified");
    } else if name.nonempty().is_none() {
        findings.required(name.path(), "must be specified");
    }
    name.nonempty().is_some()
}

/// Returns the field where a problem can be fixed.
fn field_of<'m>(
    spec: &JsonCursor<'m>,
    algorithm: &JsonCursor<'m>,
    place: &Place,
) -> JsonCursor<'m> {
    let settings = || algorithm.field("algorithmSettings");
    match place {
        Place::Algorithm => algorithm.field("algorithmName"),
        Place::Setting(name) => named(settings(), name).map_or_else(
            // A required setting is missing.
            || JsonCursor::new(None, settings().path().clone()),
            |setting| setting.field("value"),
        ),
        Place::Parameter(name) => named(spec.field("parameters"), name)
            .map_or_else(|| spec.field("parameters"), |parameter| parameter.field("feasibleSpace")),
        Place::MaxTrials => spec.field("maxTrialCount"),
        Place::Graph => spec.field("nasConfig").field("graphConfig"),
        Place::Operations => spec.field("nasConfig").field("operations"),
    }
}

fn report(
    spec: &JsonCursor<'_>,
    algorithm: &JsonCursor<'_>,
    problem: Problem,
    findings: &mut Findings,
) {
    let field = field_of(spec, algorithm, &problem.place);
    match field.value() {
        Some(value) if !value.is_object() && !value.is_array() => {
            findings.invalid(field.path(), value.clone(), problem.text);
        }
        Some(_) => findings.forbidden(field.path(), problem.text),
        None => findings.required(field.path(), problem.text),
    }
}

/// Finds a list entry by name. If there are duplicates, the last one wins.
fn named<'m>(list: JsonCursor<'m>, name: &str) -> Option<JsonCursor<'m>> {
    list.items().filter(|entry| entry.field("name").text() == Some(name)).last()
}
