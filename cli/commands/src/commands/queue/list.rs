//! `muster queue list`

use std::process::ExitCode;

use muster_client::{Client, api};
use muster_kinds::queues::{CLUSTER_QUEUES, LOCAL_QUEUES, QueueRow, ResourceRow};
use muster_model::ErrorCode;
use serde_json::json;

use super::capacity::{class_table, gpu_table};
use super::resources::objects;
use crate::args::{Format, Global};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{TextTable, line, print_message, print_rows, print_value};

pub(super) async fn run(global: &Global, format: Format) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let capacity = client.capacity(&global.namespace).await?;
    let rows = rows(&client, &global.namespace, &capacity.queues).await?;
    match format {
        Format::Json | Format::Yaml => print_value(&json!(rows), format)?,
        Format::Name => rows.iter().for_each(|row| line(format!("clusterqueue/{}", row.name))),
        Format::Table | Format::Wide => print_tables(&rows, &capacity, format == Format::Wide),
    }
    Ok(ExitCode::SUCCESS)
}

fn print_tables(rows: &[QueueRow], capacity: &api::CapacityReply, is_wide: bool) {
    if rows.is_empty() {
        print_message("no queues; an admin creates one with `muster queue create TEAM --gpus N`");
    }

    let tables = [
        table(rows, is_wide),
        gpu_table(&capacity.gpu_models),
        class_table(&capacity.priority_classes),
    ];
    for (index, table) in tables.iter().filter(|table| !table.rows.is_empty()).enumerate() {
        if index > 0 {
            line("");
        }
        print_rows(table);
    }

    for problem in rows.iter().filter_map(|row| row.problem.as_ref()) {
        print_message(format!("warning: {problem}"));
    }
}

async fn rows(
    client: &Client,
    namespace: &str,
    quotas: &[api::QueueQuotas],
) -> Result<Vec<QueueRow>, Failure> {
    match objects(client, CLUSTER_QUEUES, "").await {
        Ok(queues) => Ok(QueueRow::all(&queues, &objects(client, LOCAL_QUEUES, "").await?)),
        // A user whose roles are all in namespaces sees the part of each queue that the namespace
        // uses, beside the queue's quotas.
        Err(error) if error.code() == Some(ErrorCode::PERMISSION_DENIED) => {
            let locals = objects(client, LOCAL_QUEUES, namespace).await?;
            let mut rows = QueueRow::all(&locals, &locals);
            for row in &mut rows {
                if let Some(queue) = quotas.iter().find(|queue| queue.name == row.name) {
                    add_quotas(row, queue);
                }
            }
            Ok(rows)
        }
        Err(error) => Err(error),
    }
}

fn add_quotas(row: &mut QueueRow, queue: &api::QueueQuotas) {
    row.cohort.clone_from(&queue.cohort);
    row.weight = queue.weight;
    row.share = queue.share;
    for usage in &mut row.resources {
        let mut quotas = queue.quotas.iter().filter(|quota| quota.flavor == usage.flavor);
        if let Some(quota) = quotas.find(|quota| quota.resource == usage.resource.0) {
            usage.nominal = quota.nominal;
            usage.borrowed = quota.borrowed;
        }
    }
}

/// One line for each resource of each flavor.
fn table(rows: &[QueueRow], is_wide: bool) -> TextTable {
    let mut header = vec!["NAME", "COHORT", "WEIGHT", "SHARE", "RUNNING", "WAITING"];
    let queue_columns = header.len();
    header.extend(["RESOURCE", "FLAVOR", "QUOTA", "USED", "BORROWED"]);
    header.extend(is_wide.then_some("NAMESPACES"));
    let has_arrays = rows.iter().any(|row| row.running_indexes + row.waiting_indexes > 0);
    header.extend(has_arrays.then_some("INDEXES"));

    let mut lines = Vec::new();
    for row in rows {
        let in_cohort = |text: String| if row.cohort.is_some() { text } else { "-".to_owned() };
        for index in 0..row.resources.len().max(1) {
            let mut cells = match index {
                0 => vec![
                    row.name.clone(),
                    in_cohort(row.cohort.clone().unwrap_or_default()),
                    in_cohort(row.weight.to_string()),
                    in_cohort(format!("{:.2}", row.share.min(999.0))),
                    row.running.to_string(),
                    row.waiting.to_string(),
                ],
                _ => vec![String::new(); queue_columns],
            };
            cells.extend(row.resources.get(index).map(resource_cells).unwrap_or_default());
            if is_wide {
                cells.push(if index == 0 { row.namespaces.join(",") } else { String::new() });
            }
            if has_arrays {
                cells.push(if index == 0 { indexes_cell(row) } else { String::new() });
            }
            lines.push(cells);
        }
    }
    TextTable { header, rows: lines }
}

fn indexes_cell(row: &QueueRow) -> String {
    match (row.running_indexes, row.waiting_indexes) {
        (0, 0) => "-".to_owned(),
        (running, waiting) => format!("{running} running, {waiting} waiting"),
    }
}

fn resource_cells(row: &ResourceRow) -> [String; 5] {
    let show = |amount: f64| {
        let is_bytes = !row.resource.is_extended() && row.resource.0 != "cpu";
        if is_bytes { row.resource.show(amount as u64) } else { amount.to_string() }
    };
    let quota = row.nominal.map_or_else(|| "-".to_owned(), show);
    let borrowed = row.nominal.map_or_else(|| "-".to_owned(), |_| show(row.borrowed));
    [row.resource.to_string(), row.flavor.clone(), quota, show(row.used), borrowed]
}
