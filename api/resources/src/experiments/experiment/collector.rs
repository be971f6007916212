//! Where the metrics of an experiment's trials come from.

use muster_model::FieldPath;
use serde_json::Value;

use crate::admission::{AdmitContext, AdmitJob};
use crate::experiments::{collector_job, filter};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

const KINDS: [&str; 6] =
    ["StdOut", "File", "TensorFlowEvent", "PrometheusMetric", "Push", "Custom"];

pub(super) fn check(
    spec: &JsonCursor<'_>,
    context: &AdmitContext,
    admit_job: AdmitJob,
    findings: &mut Findings,
) {
    let source = spec.field("source");
    let collector = spec.field("collector");
    let file = source.field("fileSystemPath");
    let kind = collector.field("kind");
    let path = file.field("path");
    let is_absolute = path.text().is_some_and(|path| path.starts_with('/'));
    match kind.text().unwrap_or_default() {
        "StdOut" | "Push" => {}
        "File" => {
            if !is_absolute {
                findings.required(path.path(), "file path where metrics file exists is required");
            }
            one_of(&file.field("kind"), &["File"], findings);
            let format = file.field("format");
            one_of(&format, &["TEXT", "JSON"], findings);
            if format.text() == Some("JSON") && source.field("filter").is_set() {
                let advice = "filter must be nil when format of metrics file is json";
                findings.forbidden(source.field("filter").path(), advice);
            }
        }
        "TensorFlowEvent" => {
            if !is_absolute {
                let advice = "directory path where tensorflow event files exist is required";
                findings.required(path.path(), advice);
            }
            one_of(&file.field("kind"), &["Directory"], findings);
            let format = file.field("format");
            if format.nonempty().is_some() {
                findings.forbidden(format.path(), "must be empty");
            }
        }
        "PrometheusMetric" => {
            let port = source.field("httpGet").field("port");
            let path = source.field("httpGet").field("path");
            let number = port.int().or_else(|| port.text()?.parse().ok());
            if !number.is_some_and(|port| (1..=65535).contains(&port)) {
                let value = port.value().cloned().unwrap_or(Value::Null);
                findings.invalid(
                    port.path(),
                    value,
                    "must be a positive integer value for metrics collector kind: PrometheusMetric",
                );
            }

            if !path.text().is_some_and(|path| path.starts_with('/')) {
                findings.invalid(
                    path.path(),
                    path.text(),
                    "path is invalid for metrics collector \
                    kind: PrometheusMetric; it begins with /",
                );
            }
        }
        "Custom" => {
            let custom = collector.field("customCollector");
            if !custom.is_set() {
                findings
                    .required(custom.path(), "describe the container that collects the metrics");
            }
            check_container(&custom, context, admit_job, findings);
            if file.is_set() && !is_absolute {
                findings.invalid(path.path(), path.text(), "must be absolute");
            }
            if file.is_set() {
                one_of(&file.field("kind"), &["File", "Directory"], findings);
            }
        }
        other => findings.not_supported(kind.path(), other, &KINDS),
    }

    warn_of_unused(spec, findings);
    for format in source.field("filter").field("metricsFormat").items() {
        let Some(text) = format.text() else { continue };
        match groups(text) {
            Err(error) => {
                findings.invalid(
                    format.path(),
                    text,
                    format!("invalid filter: {}", describe(&error)),
                );
            }
            Ok(groups) if groups < 2 => {
                let advice = "two top subexpressions are required: one for the metric's name, one \
                    for its value";
                findings.invalid(format.path(), text, advice);
            }
            Ok(_) => {}
        }
    }
}

/// Warns about the fields that belong to another kind of collector.
fn warn_of_unused(spec: &JsonCursor<'_>, findings: &mut Findings) {
    let source = spec.field("source");
    let collector = spec.field("collector");
    let kind = collector.field("kind").text().unwrap_or_default();
    let file = source.field("fileSystemPath");
    for (field, kinds) in [
        (source.field("filter"), &["StdOut", "File"][..]),
        (source.field("httpGet"), &["PrometheusMetric"][..]),
        (collector.field("customCollector"), &["Custom"][..]),
        (file.field("format"), &["File", "StdOut", "Push", "PrometheusMetric"][..]),
        (file, &["File", "TensorFlowEvent", "Custom"][..]),
    ] {
        if field.is_set() && !kinds.contains(&kind) {
            findings.note(field.path(), format!("has no effect with the collector {kind}"));
        }
    }
}

/// Validates a `customCollector` as the container of a job.
fn check_container(
    custom: &JsonCursor<'_>,
    context: &AdmitContext,
    admit_job: AdmitJob,
    findings: &mut Findings,
) {
    let Some(job) = custom.value().map(collector_job) else { return };
    let found = match admit_job(&job, context) {
        Some(Ok(job)) => Findings::of(Vec::new(), job.warnings),
        Some(Err(errors)) => Findings::of(errors, Vec::new()),
        None => return,
    };
    findings.absorb(found, |path: FieldPath| {
        let path = path.to_string();
        let inside = path.split_once("containers[0].").map(|(_, inside)| inside);
        let steps = inside.into_iter().flat_map(|inside| inside.split(['.', '[']));
        steps.fold(custom.path().clone(), |path, step| {
            let step = step.trim_end_matches(']');
            step.parse().map_or_else(|_| path.field(step), |index| path.index(index))
        })
    });
}

fn one_of(node: &JsonCursor<'_>, known: &[&str], findings: &mut Findings) {
    match node.text() {
        Some(text) if !known.contains(&text) => findings.not_supported(node.path(), text, known),
        _ => {}
    }
}

/// How many groups a regular expression captures.
fn groups(text: &str) -> Result<usize, Box<regex_syntax::Error>> {
    Ok(regex_syntax::parse(&filter(text))?.properties().explicit_captures_len())
}

/// What is wrong with a regular expression. The error's own message repeats the expression over
/// several lines.
fn describe(error: &regex_syntax::Error) -> String {
    match error {
        regex_syntax::Error::Parse(error) => error.kind().to_string(),
        regex_syntax::Error::Translate(error) => error.kind().to_string(),
        other => other.to_string(),
    }
}
