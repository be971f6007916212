//! Prints what happened to the objects of a queue.

use std::process::ExitCode;

use muster_client::api;
use serde_json::{Value, json};

use crate::args::Format;
use crate::exit::Failure;
use crate::output::{line, print_value};

pub(super) fn result(object: &api::Ref, outcome: &str) -> Value {
    json!({
        "kind": object.kind,
        "namespace": object.namespace,
        "name": object.name,
        "outcome": outcome,
    })
}

pub(super) fn print_results(results: Vec<Value>, format: Format) -> Result<ExitCode, Failure> {
    if matches!(format, Format::Json | Format::Yaml) {
        print_value(&results.into(), format)?;
        return Ok(ExitCode::SUCCESS);
    }
    for result in &results {
        let text = |field: &str| result[field].as_str().unwrap_or_default();
        let name = format!("{}/{}", text("kind").to_lowercase(), text("name"));
        line(match (format, text("namespace")) {
            (Format::Name, _) => name,
            (_, "") => format!("{name} {}", text("outcome")),
            (_, namespace) => format!("{name} {} in namespace {namespace}", text("outcome")),
        });
    }
    Ok(ExitCode::SUCCESS)
}
