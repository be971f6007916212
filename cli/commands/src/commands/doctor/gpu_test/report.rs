//! The result of the test, on the terminal and in a file without secrets.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use muster_client::Client;
use muster_launch::may_be_secret;
use muster_model::{MetaField, NodeFaultKind, ObjectMeta, StatusConditions};
use serde::Serialize;
use serde_json::{Value, json};

use super::comparison::{Agreement, Comparison, compare};
use super::job::Run;
use super::layout::Layout;
use super::steps::{RESTART, Status, Step, judge};
use super::summary;
use crate::args::Format;
use crate::cluster::objects;
use crate::commands::doctor::args::GpuTestOptions;
use crate::exit::Failure;
use crate::output::{TextTable, line, print_message, print_rows, print_value};

const REDACTED: &str = "(left out)";
/// Shorter values occur in ordinary text.
const MIN_SECRET_CHARS: usize = 8;
const NODE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Serialize)]
pub(super) struct Report {
    pub(super) status: Status,
    muster: &'static str,
    time: String,
    layout: Layout,
    steps: Vec<Step>,
    simulation: Vec<Comparison>,
    /// The results as Markdown, without names.
    summary: String,
    /// The hardware of the nodes, or null for those that the user may not read.
    nodes: BTreeMap<String, Option<Value>>,
    reference: Run,
    disturbed: Option<Run>,
    comparison: Option<Run>,
}

impl Report {
    pub(super) async fn new(
        client: &Client,
        layout: Layout,
        reference: Run,
        disturbed: Option<Run>,
        comparison: Option<Run>,
    ) -> Self {
        let mut nodes = BTreeMap::new();
        let runs = std::iter::once(&reference).chain(&disturbed);
        for start in runs.flat_map(|run| run.output.starts()) {
            if !nodes.contains_key(&start.node) {
                nodes.insert(start.node.clone(), hardware(client, &start.node).await);
            }
        }

        let steps = judge(&layout, &reference, disturbed.as_ref());
        let worst = steps.iter().map(|step| step.verdict.status).max();
        let restart = steps.iter().find(|step| step.name == RESTART);
        let restart = restart.map_or(Status::NotProven, |step| step.verdict.status);
        let simulation = compare(&layout, restart, comparison.as_ref());
        Self {
            status: worst.unwrap_or(Status::NotProven),
            muster: env!("CARGO_PKG_VERSION"),
            time: format!("{:.0}", jiff::Timestamp::now()),
            summary: summary::render(&layout, &reference, &steps, &simulation),
            layout,
            steps,
            simulation,
            nodes,
            reference,
            disturbed,
            comparison,
        }
    }

    /// Counts the steps by their status.
    pub(super) fn counts(&self) -> String {
        let count = |status| self.steps.iter().filter(|step| step.verdict.status == status).count();
        format!(
            "{} passed, {} not proven, {} failed",
            count(Status::Passed),
            count(Status::NotProven),
            count(Status::Failed)
        )
    }

    pub(super) fn print(&self, options: &GpuTestOptions, format: Format) -> Result<(), Failure> {
        match format {
            Format::Json | Format::Yaml => print_value(&self.without_secrets(options), format)?,
            Format::Name => self.steps.iter().for_each(|step| line(step.name)),
            Format::Table | Format::Wide => {
                let row = |Step { name, verdict }: &Step| {
                    let status = format!("{:?}", verdict.status);
                    vec![(*name).to_owned(), status, verdict.message.clone()]
                };
                let header = vec!["STEP", "STATUS", "MESSAGE"];
                print_rows(&TextTable { header, rows: self.steps.iter().map(row).collect() });
                print_message(format!(
                    "\nThis summary has no names, so you can paste it into an issue:\n\n{}\n",
                    self.summary
                ));
                self.print_differences();
                self.print_faults();
            }
        }
        Ok(())
    }

    /// Warns about the checks in which the GPUs differ from their simulation.
    fn print_differences(&self) {
        let different = self.simulation.iter().filter(|it| it.result == Agreement::Different);
        let checks: Vec<&str> = different.map(|it| it.check).collect();
        if !checks.is_empty() {
            print_message(format!(
                "warning: these GPUs differ from the simulation on which Muster is tested, in: {}. \
                 Please report the summary. `muster run --no-observe` turns off the code that \
                 relies on the simulation",
                checks.join(", ")
            ));
        }
    }

    /// The steps can pass on the healthy cards of a node that has a fault.
    fn print_faults(&self) {
        for (name, node) in &self.nodes {
            for condition in node.iter().flat_map(|node| StatusConditions::of_status(node).iter()) {
                if NodeFaultKind::of_condition(condition.kind()).is_some() {
                    let message = condition.message();
                    print_message(format!("warning: node {name} has a fault: {message}"));
                }
            }
        }
    }

    pub(super) fn write(&self, options: &GpuTestOptions) -> Result<(), Failure> {
        let text = format!("{:#}\n", self.without_secrets(options));
        std::fs::write(&options.report, text).map_err(|error| unwritable(&options.report, &error))
    }

    /// The report has no variables, but the output of an installer or a library may quote one.
    fn without_secrets(&self, options: &GpuTestOptions) -> Value {
        let shell = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let given = options.env.iter().filter_map(|text| text.split_once('='));
        let variables = shell.chain(given.map(|(name, value)| (name.into(), value.into())));
        let secrets = secrets(variables);

        let mut report = json!(self);
        redact(&mut report, &secrets);
        report
    }
}

/// Refuses a report that cannot be written before the test begins.
pub(super) fn check_destination(file: &Path) -> Result<(), Failure> {
    let result = if file.exists() {
        std::fs::File::options().write(true).open(file)
    } else {
        tempfile::tempfile_in(std::path::absolute(file)?.parent().unwrap_or(file))
    };
    result.map(drop).map_err(|error| unwritable(file, &error))
}

fn unwritable(file: &Path, error: &std::io::Error) -> Failure {
    let file = file.display();
    Failure::usage(format!("{file} cannot be written: {error}; name another file with --report"))
}

async fn hardware(client: &Client, name: &str) -> Option<Value> {
    let found = tokio::time::timeout(NODE_TIMEOUT, objects::find(client, "nodes", name)).await;
    let node = found.ok()?.ok()??;

    let mut labels = node.meta(MetaField::Labels).as_object()?.clone();
    labels.retain(|key, _| key.starts_with("nvidia.com/") || key.starts_with("amd.com/"));
    let status = &node["status"];
    Some(json!({
        "agent": status["nodeInfo"]["kubeletVersion"],
        "architecture": status["nodeInfo"]["architecture"],
        "labels": labels,
        "capacity": status["capacity"],
        "conditions": status["conditions"],
        "topology": status["topology"],
    }))
}

/// Returns the lines of the secret values, because output is read by lines. The longest come first,
/// so that a secret that contains another is removed whole.
fn secrets(variables: impl Iterator<Item = (String, String)>) -> Vec<String> {
    let mut secrets = Vec::new();
    for (name, value) in variables {
        if may_be_secret(&name, &value) {
            let lines = value.lines().map(str::trim).filter(|line| line.len() >= MIN_SECRET_CHARS);
            secrets.extend(lines.map(String::from));
        }
    }
    secrets.sort_by_key(|secret| Reverse(secret.len()));
    secrets
}

fn redact(value: &mut Value, secrets: &[String]) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| redact(item, secrets)),
        Value::Object(fields) => fields.values_mut().for_each(|field| redact(field, secrets)),
        Value::String(text) => {
            for secret in secrets {
                *text = text.replace(secret, REDACTED);
            }
            *text = text.split_inclusive(char::is_whitespace).map(without_login).collect();
        }
        _ => {}
    }
}

/// Removes the login and the query from a word that is a URL.
fn without_login(word: &str) -> String {
    let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
    let space = &rest[rest.trim_end().len()..];
    let address = rest.trim_end().split('?').next().unwrap_or_default();
    let address = address.rsplit('@').next().unwrap_or_default();
    format!("{scheme}://{address}{space}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_that_overlap_or_have_several_lines_are_left_out_whole() {
        let variables = [
            ("ACCESS_KEY", "the-name"),
            ("API_TOKEN", "the-name:its-password\n"),
            ("PRIVATE_KEY", "first-line\nsecond-line"),
            ("MODEL", "not-hidden"),
        ];
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        let mut report = json!(["the-name:its-password", "second-line", "not-hidden"]);
        redact(&mut report, &secrets(variables));
        assert_eq!(report, json!([REDACTED, REDACTED, "not-hidden"]));
    }

    #[test]
    fn secrets_and_the_logins_of_urls_are_left_out() {
        let mut report = json!({
            "lines": ["key is-a-secret, twice is-a-secret"],
            "ending": {"Failed": "no https://me:hush@example.org/a?token=hush\nfor ada@node"},
        });
        redact(&mut report, &["is-a-secret".to_owned()]);
        assert_eq!(report["lines"][0], "key (left out), twice (left out)");
        assert_eq!(report["ending"]["Failed"], "no https://example.org/a\nfor ada@node");
    }
}
