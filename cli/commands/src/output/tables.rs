//! Formats objects as tables.

#[cfg(test)]
mod tests;

use comfy_table::{ColumnConstraint, ContentArrangement, Table, Width, presets};
use muster_apimachinery::Column;
use muster_client::api;
use muster_kinds::Resource;
use muster_model::annotations::CONTAINERS;
use muster_model::{MetaField, ObjectMeta, StatusConditions};
use serde_json::Value;

use super::age::age;
use super::streams;
use crate::args::Format;
use crate::cluster::nodes::is_cordoned;
use crate::exit::Failure;
use crate::jobs::{findings, time_limit};
use crate::json::decode;
use crate::target::is_job;

/// The spaces between two columns.
const COLUMN_PADDING: u16 = 3;
const STATE_WIDTH: usize = "Restarting".len();

/// A table: its header and its rows.
#[derive(Debug, Default)]
pub struct TextTable {
    /// Printed in capitals.
    pub header: Vec<&'static str>,
    pub rows: Vec<Vec<String>>,
}

impl TextTable {
    /// Returns the indexes of the columns that show an age or a duration.
    pub(crate) fn ages(&self) -> impl Iterator<Item = usize> + use<> {
        let is_age = |name: &str| {
            ["AGE", "LAST SEEN", "DURATION", "TIME LEFT"].contains(&&*name.to_uppercase())
        };
        let ages = self.header.iter().enumerate().filter(|(_, name)| is_age(name));
        ages.map(|(index, _)| index).collect::<Vec<_>>().into_iter()
    }

    /// Arranges the cells under the columns of `header`, to which it adds any others that it has.
    pub(crate) fn align_with(&mut self, header: &[&'static str]) {
        let added = self.header.iter().filter(|name| !header.contains(name));
        let header: Vec<&'static str> = header.iter().chain(added).copied().collect();
        for row in &mut self.rows {
            let cell =
                |name| self.header.iter().position(|own| own == name).map(|at| row[at].clone());
            *row = header.iter().map(|name| cell(name).unwrap_or_else(|| "-".to_owned())).collect();
        }
        self.header = header;
    }

    /// Leaves room for the usual states, so that a later row does not shift the next columns.
    pub(crate) fn widen_states(&mut self) {
        let column = self
            .header
            .iter()
            .position(|name| ["STATE", "STATUS"].contains(&&*name.to_uppercase()));
        let Some(column) = column else { return };
        for row in &mut self.rows {
            row[column] = format!("{:STATE_WIDTH$}", row[column]);
        }
    }
}

/// Prints a table as kubectl does: no lines, columns three spaces apart.
pub fn print_rows(rows: &TextTable) {
    print_table(rows, &mut Vec::new());
}

/// Prints part of a table with columns at least as wide as `widths`, and updates `widths` for the
/// next part. The header is printed if `widths` is empty.
pub(crate) fn print_table(rows: &TextTable, widths: &mut Vec<u16>) {
    lines(rows, widths).iter().for_each(streams::line);
}

/// Formats a complete table as lines.
pub(crate) fn table_lines(rows: &TextTable) -> Vec<String> {
    lines(rows, &mut Vec::new())
}

fn lines(rows: &TextTable, widths: &mut Vec<u16>) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    if widths.is_empty() {
        table.set_header(rows.header.iter().map(|name| name.to_uppercase()));
    }
    for row in &rows.rows {
        table.add_row(row.clone());
    }
    for (column, width) in table.column_iter_mut().zip(&*widths) {
        column.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(*width)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, COLUMN_PADDING));
    }
    let lines = table.lines().map(|line| line.trim_end().to_owned()).collect();
    let mut used = table.column_max_content_widths();
    for width in used.iter_mut() {
        *width += COLUMN_PADDING;
    }
    for (index, width) in widths.iter().take(used.len()).enumerate() {
        used[index] = used[index].max(*width);
    }
    *widths = used;
    lines
}

/// Options for formatting a table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TableOptions {
    /// Table or wide.
    pub(crate) format: Format,
    /// Whether to add a namespace column.
    pub(crate) namespaces: bool,
    /// Whether tables of other types are printed too, in which case names are prefixed with their
    /// type.
    pub(crate) is_mixed: bool,
}

impl TableOptions {
    /// Returns the options for a table of one type in one namespace.
    pub(crate) fn of(format: Format) -> Self {
        Self { format, namespaces: false, is_mixed: false }
    }
}

/// Whether two objects belong in the same table. Jobs of all kinds do.
pub(super) fn are_in_one_table(first: &api::Object, second: &api::Object) -> bool {
    let kind = |object: &api::Object| {
        let kind = object.r#ref.as_ref().map_or("", |reference| &*reference.kind);
        if kind != "Pod" && is_job(kind) { String::new() } else { kind.to_owned() }
    };
    kind(first) == kind(second)
}

/// Builds the table for objects of one type.
pub(crate) fn table_of(items: &[api::Object], options: TableOptions) -> Result<TextTable, Failure> {
    let reference = |item: &api::Object| item.r#ref.clone().unwrap_or_default();
    let kind = items.first().map(|item| reference(item).kind).unwrap_or_default();
    let parsed = || items.iter().map(|item| decode(&item.json)).collect::<Result<Vec<Value>, _>>();
    let is_wide = options.format == Format::Wide;
    let mut rows = match &*kind {
        "Pod" => TextTable {
            header: vec!["NAME", "STATUS", "RESTARTS", "NODE", "EXIT"],
            rows: parsed()?.iter().map(pod_row).collect(),
        },
        "Node" => TextTable {
            header: node_header(options.format),
            rows: parsed()?.iter().map(|node| node_row(node, options.format)).collect(),
        },
        "Event" => TextTable {
            header: vec!["LAST SEEN", "TYPE", "REASON", "OBJECT", "COUNT", "MESSAGE"],
            rows: parsed()?.iter().map(event_row).collect(),
        },
        _ if is_job(&kind) => jobs(items, is_wide),
        _ => resource_table(&parsed()?, is_wide),
    };

    if options.is_mixed && rows.header.first().is_some_and(|name| name.eq_ignore_ascii_case("name"))
    {
        for (row, item) in rows.rows.iter_mut().zip(items) {
            row[0].insert_str(0, &format!("{}/", reference(item).kind.to_lowercase()));
        }
    }

    let is_in_namespaces = items.iter().any(|item| !reference(item).namespace.is_empty());
    if options.namespaces && is_in_namespaces {
        rows.header.insert(0, "NAMESPACE");
        for (row, item) in rows.rows.iter_mut().zip(items) {
            row.insert(0, reference(item).namespace);
        }
    }

    Ok(rows)
}

/// Builds a table with the columns that the objects' resource defines. Unknown resources get a name
/// and an age.
fn resource_table(objects: &[Value], is_wide: bool) -> TextTable {
    let text =
        |field: &str| objects.first().and_then(|object| object[field].as_str()).unwrap_or_default();
    let resource = Resource::of_kind(text("apiVersion"), text("kind"));
    let columns = resource.map_or(&[Column::NAME, Column::AGE][..], Resource::columns);
    let columns: Vec<&Column> =
        columns.iter().filter(|column| is_wide || !column.is_wide).collect();
    let now = jiff::Timestamp::now().as_second().unsigned_abs();
    let cell = |value: Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let row =
        |object: &Value| columns.iter().map(|column| cell(column.cell(object, now))).collect();
    TextTable {
        header: columns.iter().map(|column| column.name).collect(),
        rows: objects.iter().map(row).collect(),
    }
}

fn jobs(items: &[api::Object], is_wide: bool) -> TextTable {
    let mut header = vec!["NAME", "KIND", "STATE", "RUNNING", "RESTARTS", "AGE"];
    if is_wide {
        header.extend(["DETAIL", "USER", "QUEUE", "PRIORITY"]);
    }
    let mut rows: Vec<Vec<String>> = items.iter().map(|item| job_row(item, is_wide)).collect();

    let mut add_if_used = |name, cell: fn(&api::JobSummary) -> Option<String>| {
        let cells: Vec<_> = items.iter().map(|item| cell(item.summary.as_ref()?)).collect();
        if cells.iter().any(Option::is_some) {
            header.push(name);
            for (row, cell) in rows.iter_mut().zip(cells) {
                row.push(cell.unwrap_or_else(|| "-".to_owned()));
            }
        }
    };
    add_if_used("TIME LEFT", time_limit::cell);
    add_if_used("FINDINGS", findings::cell);
    TextTable { header, rows }
}

fn job_row(item: &api::Object, is_wide: bool) -> Vec<String> {
    let reference = item.r#ref.clone().unwrap_or_default();
    let is_gone = item.summary.is_none();
    let summary = item.summary.clone().unwrap_or_default();
    let running: u32 = summary.roles.iter().map(|role| role.running).sum();
    let replicas: u32 = summary.roles.iter().map(|role| role.replicas).sum();
    let state = match (is_gone, summary.deleting) {
        (true, _) => "Deleted".to_owned(),
        (_, true) => "Deleting".to_owned(),
        _ => summary.phase,
    };
    let mut row = vec![
        reference.name,
        reference.kind,
        state,
        format!("{running}/{replicas}"),
        summary.restarts.to_string(),
        age(summary.created_ms),
    ];
    if is_wide {
        let priority = summary.priority.map(|priority| priority.to_string()).unwrap_or_default();
        let cells = [summary.user, summary.queue, priority];
        row.push(summary.detail);
        row.extend(cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { cell }));
    }
    row
}

pub(crate) fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "-".into(),
        other => other.to_string(),
    }
}

fn pod_row(pod: &Value) -> Vec<String> {
    let container = &pod["status"]["containerStatuses"][0];
    let waiting = &container["state"]["waiting"]["reason"];
    let ended = &container["state"]["terminated"]["reason"];
    let status = [&pod["status"]["reason"], waiting, ended, &pod["status"]["phase"]];
    let status = status.into_iter().find(|value| value.is_string()).unwrap_or(&Value::Null);
    vec![
        pod.name().to_owned(),
        text(status),
        text(&container["restartCount"]),
        text(&pod["spec"]["nodeName"]),
        text(&container["state"]["terminated"]["exitCode"]),
    ]
}

fn node_header(format: Format) -> Vec<&'static str> {
    let mut header = vec![
        "NAME",
        "STATUS",
        "AGE",
        "VERSION",
        "REPLICAS",
        "FREE CPU",
        "FREE MEMORY",
        "FREE GPU",
        "ADDRESS",
        "ISOLATES",
    ];
    if format == Format::Wide {
        header.extend(["TAINTS", "LABELS"]);
    }
    header
}

fn node_row(node: &Value, format: Format) -> Vec<String> {
    let conditions = StatusConditions::of(node);
    let mut status = if conditions.holds("Ready") { "Ready" } else { "Unreachable" }.to_owned();
    if is_cordoned(node) {
        status.push_str(",SchedulingDisabled");
    }
    for condition in conditions.iter().skip(1) {
        status = format!("{status},{}", condition.kind());
    }
    if node.label(CONTAINERS) == Some("false") {
        status.push_str(",NoContainers");
    }

    let capacity = &node["status"]["capacity"];
    let free = &node["status"]["free"];
    let is_amd = capacity["nvidia.com/gpu"].is_null() && !capacity["amd.com/gpu"].is_null();
    let share = |name: &str| match &capacity[name] {
        Value::Null => "-".to_owned(),
        total if name == "memory" => {
            let bytes =
                |value: &Value| value.as_str().and_then(|t| t.parse::<u64>().ok()).unwrap_or(0);
            let gib = |bytes: u64| format!("{:.1}", bytes as f64 / f64::from(1 << 30));
            format!("{}/{}Gi", gib(bytes(&free[name])), gib(bytes(total)))
        }
        total if name == "nvidia.com/gpu" => {
            let shares = node["status"]["freeGpuShares"].as_array().into_iter().flatten();
            let shares = shares.filter_map(|share| muster_model::parse_gpu_share(share.as_str()?));
            let whole = free[name].as_str().and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
            let millis = whole.saturating_mul(muster_model::WHOLE_GPU.into());
            let millis = shares.map(u64::from).fold(millis, u64::saturating_add);
            format!("{}/{}", muster_model::show_gpu_millis(millis), text(total))
        }
        total => {
            let available = if free[name].is_null() { "0".into() } else { text(&free[name]) };
            format!("{available}/{}", text(total))
        }
    };

    let mut row = vec![
        node.name().to_owned(),
        status,
        age(milliseconds(node.meta(MetaField::CreationTimestamp))),
        text(&node["status"]["nodeInfo"]["kubeletVersion"]),
        text(&node["status"]["replicas"]),
        share("cpu"),
        share("memory"),
        share(if is_amd { "amd.com/gpu" } else { "nvidia.com/gpu" }),
        text(&node["status"]["addresses"][0]["address"]),
        if node.label(muster_model::ISOLATION_LABEL) == Some("true") { "yes" } else { "no" }.into(),
    ];

    if format == Format::Wide {
        row.push(joined(taints(node)));
        row.push(joined(labels(node)));
    }

    row
}

fn joined(parts: Vec<String>) -> String {
    if parts.is_empty() { "-".into() } else { parts.join(",") }
}

fn taints(node: &Value) -> Vec<String> {
    let taints = node["spec"]["taints"].as_array().into_iter().flatten();
    let part = |taint: &Value, name: &str| taint[name].as_str().unwrap_or_default().to_owned();
    let shown = taints.map(|taint| {
        let key = part(taint, "key");
        let value = part(taint, "value");
        let effect = part(taint, "effect");
        let equals = if value.is_empty() { "" } else { "=" };
        format!("{key}{equals}{value}:{effect}")
    });
    shown.collect()
}

fn labels(node: &Value) -> Vec<String> {
    let labels = node.labels().iter();
    labels.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default())).collect()
}

fn event_row(event: &Value) -> Vec<String> {
    let object = &event["involvedObject"];
    vec![
        age(milliseconds(&event["lastTimestamp"])),
        text(&event["type"]),
        text(&event["reason"]),
        format!("{}/{}", text(&object["kind"]).to_lowercase(), text(&object["name"])),
        text(&event["count"]),
        text(&event["message"]),
    ]
}

/// Converts an RFC 3339 time to Unix milliseconds, or to 0 if it is invalid.
fn milliseconds(value: &Value) -> u64 {
    let time = value.as_str().and_then(|text| text.parse::<jiff::Timestamp>().ok());
    time.and_then(|time| u64::try_from(time.as_millisecond()).ok()).unwrap_or(0)
}
