//! Validates an experiment's search space.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

const TYPES: [&str; 4] = ["double", "int", "discrete", "categorical"];
const DISTRIBUTIONS: [&str; 4] = ["uniform", "logUniform", "normal", "logNormal"];

/// Validates the parameters and returns the names of the invalid ones.
pub(super) fn check(spec: &JsonCursor<'_>, findings: &mut Findings) -> BTreeSet<String> {
    let parameters = spec.field("parameters");
    let nas = spec.field("nasConfig");
    match (parameters.items().next().is_some(), nas.is_set()) {
        (false, false) => {
            findings
                .required(parameters.path(), "spec.parameters or spec.nasConfig must be specified");
        }
        (true, true) => findings.forbidden(
            nas.path(),
            "only one of spec.parameters and spec.nasConfig can be specified",
        ),
        _ => {}
    }

    let mut names = BTreeSet::new();
    let mut invalid_names = BTreeSet::new();
    for parameter in parameters.items() {
        let before = findings.errors();
        let name = parameter.field("name");
        match name.nonempty() {
            None => findings.required(name.path(), "trials refer to the parameter by its name"),
            Some(text) if !names.insert(text) => {
                findings.duplicate(name.path(), text, "each parameter needs a name of its own");
            }
            Some(_) => {}
        }

        check_parameter(&parameter, findings);
        // The schema has reported the fields that are not strings.
        let space = parameter.field("feasibleSpace");
        let fields = ["min", "max", "step"].map(|name| space.field(name));
        let mut fields = fields.into_iter().chain(space.field("list").items());
        if findings.errors() > before
            || fields.any(|field| field.is_set() && field.text().is_none())
        {
            invalid_names.insert(name.text().unwrap_or_default().to_owned());
        }
    }

    for operation in nas.field("operations").items() {
        operation
            .field("parameters")
            .items()
            .for_each(|parameter| check_parameter(&parameter, findings));
    }

    invalid_names
}

fn check_parameter(parameter: &JsonCursor<'_>, findings: &mut Findings) {
    let kind = parameter.field("parameterType");
    let space = parameter.field("feasibleSpace");
    match kind.nonempty() {
        None => findings.required(kind.path(), "must be double, int, discrete or categorical"),
        Some(text) if !TYPES.contains(&text) => findings.not_supported(kind.path(), text, &TYPES),
        Some(_) => {}
    }
    let distribution = space.field("distribution");
    if let Some(text) = distribution.nonempty().filter(|text| !DISTRIBUTIONS.contains(text)) {
        findings.not_supported(distribution.path(), text, &DISTRIBUTIONS);
    }
    if distribution.is_set() && distribution.text().is_none() {
        findings.not_a_string(distribution.path(), distribution.value().unwrap_or(&Value::Null));
    }
    if !space.is_set() {
        return findings.required(space.path(), "feasibleSpace must be specified");
    }
    match kind.text() {
        Some(kind @ ("double" | "int")) => check_range(kind, &space, findings),
        Some(kind @ ("discrete" | "categorical")) => check_list(kind, &space, findings),
        _ => {}
    }
}

fn check_list(kind: &str, space: &JsonCursor<'_>, findings: &mut Findings) {
    for bound in ["min", "max", "step"].map(|name| space.field(name)) {
        if bound.nonempty().is_some() {
            findings.forbidden(bound.path(), format!("is not supported for parameterType: {kind}"));
        }
    }
    let distribution = space.field("distribution");
    if distribution.nonempty().is_some_and(|text| text != "uniform") {
        let note = format!("has no effect: all values of a {kind} parameter are equally likely");
        findings.note(distribution.path(), note);
    }
    let list = space.field("list");
    if list.items().next().is_none() {
        findings.required(list.path(), format!("name the values of a {kind} parameter"));
    }
    let mut values = BTreeSet::new();
    for value in list.items() {
        if let Some(text) = value.text().filter(|text| !values.insert(*text)) {
            findings.duplicate(value.path(), text, "values must be unique");
        }
    }
}

fn check_range(kind: &str, space: &JsonCursor<'_>, findings: &mut Findings) {
    let list = space.field("list");
    if list.items().next().is_some() {
        let advice = format!("feasibleSpace.list is not supported for parameterType: {kind}");
        findings.forbidden(list.path(), advice);
    }

    let mut number = |name: &str| {
        let node = space.field(name);
        let text = node.nonempty()?;
        let is_whole = kind != "int" || text.trim().parse::<i64>().is_ok();
        let value = text.trim().parse::<f64>().ok().filter(|value| value.is_finite() && is_whole);
        if value.is_none() {
            let expected = if kind == "int" { "a whole number" } else { "a number" };
            findings.invalid(node.path(), text, format!("must be {expected}"));
        }
        value
    };

    let min = number("min");
    let max = number("max");
    let step = number("step");
    for name in ["min", "max"] {
        let bound = space.field(name);
        if bound.text().is_none_or(str::is_empty) && bound.value().is_none_or(Value::is_string) {
            let advice = format!(
                "feasibleSpace.max and feasibleSpace.min must be specified for parameterType: \
                 {kind}"
            );
            findings.required(bound.path(), advice);
        }
    }

    if let (Some(least), Some(greatest)) = (min, max)
        && least > greatest
    {
        let max = space.field("max");
        findings.invalid(max.path(), max.text(), "must not be less than feasibleSpace.min");
    }

    if step.is_some_and(|step| step <= 0.0) {
        let step = space.field("step");
        findings.invalid(step.path(), step.text(), "must be greater than 0");
    }

    let distribution = space.field("distribution");
    let is_log = distribution.text().is_some_and(|text| text.starts_with("log"));
    if is_log && min.is_some_and(|least| least <= 0.0) {
        let min = space.field("min");
        let advice = format!(
            "must be greater than 0 for the distribution {}",
            distribution.text().unwrap_or_default()
        );
        findings.invalid(min.path(), min.text(), advice);
    }
}
