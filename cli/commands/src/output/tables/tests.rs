use std::fs;

use muster_client::api;
use serde_json::Value;

use super::{TableOptions, TextTable, table_lines, table_of};
use crate::args::Format;
use crate::output::{print_list, print_one};
use crate::target::is_job;

/// One file for each resource, with the objects that version 0.3 has shown.
const OBJECTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/released/0.3/objects");
/// The number of objects of each resource that a snapshot shows.
const MAX_ROWS: usize = 4;

fn released(resource: &str) -> Vec<api::Object> {
    let list = fs::read(format!("{OBJECTS}/{resource}.json")).unwrap();
    let list: Value = serde_json::from_slice(&list).unwrap();
    list["items"].as_array().unwrap().iter().take(MAX_ROWS).map(to_wire).collect()
}

fn to_wire(object: &Value) -> api::Object {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let reference = api::Ref {
        kind: text(&object["kind"]),
        namespace: text(&object["metadata"]["namespace"]),
        name: text(&object["metadata"]["name"]),
        uid: text(&object["metadata"]["uid"]),
    };
    let role = api::RoleSummary { replicas: 4, running: 3, ..Default::default() };
    let summary = is_job(&reference.kind).then(|| api::JobSummary {
        phase: "Running".into(),
        detail: "rank 3 is starting".into(),
        restarts: 1,
        roles: vec![role],
        user: "ada".into(),
        priority: Some(10),
        ..Default::default()
    });
    api::Object {
        r#ref: Some(reference),
        json: object.to_string().into(),
        summary,
        is_marked: false,
    }
}

/// Formats a table, with a placeholder in the cells that depend on the current time.
fn text_of(objects: &[api::Object], options: TableOptions) -> String {
    let mut table = table_of(objects, options).unwrap();
    for column in table.ages() {
        for row in &mut table.rows {
            row[column] = "<age>".into();
        }
    }
    table_lines(&table).join("\n")
}

fn tables_of_all_resources(options: TableOptions) -> String {
    let mut resources = Vec::new();
    for file in fs::read_dir(OBJECTS).unwrap() {
        resources.push(file.unwrap().path().file_stem().unwrap().to_str().unwrap().to_owned());
    }
    resources.sort();

    let tables = resources
        .iter()
        .map(|resource| format!("# {resource}\n{}\n", text_of(&released(resource), options)));
    tables.collect::<Vec<_>>().join("\n")
}

#[test]
fn the_table_of_each_resource_matches_its_snapshot() {
    insta::assert_snapshot!("get", tables_of_all_resources(TableOptions::of(Format::Table)));
}

#[test]
fn the_wide_table_of_each_resource_matches_its_snapshot() {
    let options = TableOptions { format: Format::Wide, namespaces: true, is_mixed: true };
    insta::assert_snapshot!("get_wide", tables_of_all_resources(options));
}

#[test]
fn invalid_json_is_an_error_and_not_an_empty_object() {
    for resource in ["pods", "nodes", "events", "notebooks"] {
        let mut objects = released(resource);
        objects[0].json = "{".to_owned().into();
        for format in [Format::Table, Format::Json, Format::Yaml] {
            let listed = print_list(&objects, TableOptions::of(format));
            for result in [listed, print_one(&objects[0], format)] {
                assert!(result.unwrap_err().to_string().contains("invalid JSON"), "{resource}");
            }
        }
    }
}

#[test]
fn later_rows_stay_under_the_columns_of_the_first() {
    let row = |cells: &[&str]| cells.iter().map(ToString::to_string).collect::<Vec<_>>();
    let mut table =
        TextTable { header: vec!["NAME", "TIME LEFT", "AGE"], rows: vec![row(&["a", "1h", "5s"])] };
    table.align_with(&["NAME", "READY", "AGE"]);
    assert_eq!(table.header, ["NAME", "READY", "AGE", "TIME LEFT"]);
    assert_eq!(table.rows, [row(&["a", "-", "5s", "1h"])]);
}

#[test]
fn a_longer_state_shifts_no_column_of_a_watch() {
    let mut widths = Vec::new();
    let mut lines = Vec::new();
    for state in ["Queued", "Succeeded"] {
        let rows = vec![vec![state.to_owned(), "AGE".to_owned()]];
        let mut table = TextTable { header: vec!["STATE", "AGE"], rows };
        table.widen_states();
        lines.extend(super::lines(&table, &mut widths));
    }
    assert!(lines.iter().all(|line| line.find("AGE") == lines[0].find("AGE")), "{lines:#?}");
}
