//! Where the metrics of an experiment's trials come from.

use serde_json::Value;

use crate::experiment::filter;
use crate::findings::Findings;
use crate::node::Node;

const KINDS: [&str; 6] =
    ["StdOut", "File", "TensorFlowEvent", "PrometheusMetric", "Push", "Custom"];

pub(super) fn check(spec: &Node<'_>, findings: &mut Findings) {
    let (source, collector) = (spec.field("source"), spec.field("collector"));
    let (file, kind) = (source.field("fileSystemPath"), collector.field("kind"));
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
            let (port, path) =
                (source.field("httpGet").field("port"), source.field("httpGet").field("path"));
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
                findings.invalid(path.path(), path.text(), "path is invalid for metrics collector kind: PrometheusMetric; it begins with /");
            }
        }
        "Custom" => {
            let custom = collector.field("customCollector");
            if !custom.is_set() {
                findings
                    .required(custom.path(), "describe the container that collects the metrics");
            }
            if file.is_set() && !is_absolute {
                findings.invalid(path.path(), path.text(), "must be absolute");
            }
            if file.is_set() {
                one_of(&file.field("kind"), &["File", "Directory"], findings);
            }
        }
        other => findings.not_supported(kind.path(), other, &KINDS),
    }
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
                let advice = "two top subexpressions are required: one for the metric's name, one for its value";
                findings.invalid(format.path(), text, advice);
            }
            Ok(_) => {}
        }
    }
}

fn one_of(node: &Node<'_>, known: &[&str], findings: &mut Findings) {
    match node.text() {
        Some(text) if !known.contains(&text) => findings.not_supported(node.path(), text, known),
        _ => {}
    }
}

/// How many groups a regular expression captures.
fn groups(text: &str) -> Result<usize, Box<regex_syntax::Error>> {
    Ok(regex_syntax::parse(&filter(text))?.properties().explicit_captures_len())
}

/// What is wrong with a regular expression. The error's own message repeats the expression over several lines.
fn describe(error: &regex_syntax::Error) -> String {
    match error {
        regex_syntax::Error::Parse(error) => error.kind().to_string(),
        regex_syntax::Error::Translate(error) => error.kind().to_string(),
        other => other.to_string(),
    }
}
