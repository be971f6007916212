//! `muster queue list`

use std::process::ExitCode;

use muster_client::Client;
use muster_kinds::queues::{CLUSTER_QUEUES, LOCAL_QUEUES, QueueRow, ResourceRow};
use muster_model::ErrorCode;
use serde_json::json;

use super::resources::objects;
use crate::args::{Format, Global};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{TextTable, line, print_message, print_rows, print_value};

pub(super) async fn run(global: &Global, format: Format) -> Result<ExitCode, Failure> {
    let rows = rows(&connect(global)?, &global.namespace).await?;
    match format {
        Format::Json | Format::Yaml => print_value(&json!(rows), format)?,
        Format::Name => rows.iter().for_each(|row| line(format!("clusterqueue/{}", row.name))),
        Format::Table | Format::Wide if rows.is_empty() => {
            print_message(
                "no queues; an admin creates one with `muster queue create TEAM --gpus N`",
            );
        }
        Format::Table | Format::Wide => {
            print_rows(&table(&rows, format == Format::Wide));
            for row in &rows {
                if let Some(problem) = &row.problem {
                    print_message(format!("warning: {problem}"));
                }
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn rows(client: &Client, namespace: &str) -> Result<Vec<QueueRow>, Failure> {
    match objects(client, CLUSTER_QUEUES, "").await {
        Ok(queues) => Ok(QueueRow::all(&queues, &objects(client, LOCAL_QUEUES, "").await?)),
        // A user whose roles are all in namespaces sees the part of each queue that the namespace
        // uses.
        Err(error) if error.code() == Some(ErrorCode::PERMISSION_DENIED) => {
            let locals = objects(client, LOCAL_QUEUES, namespace).await?;
            Ok(QueueRow::all(&locals, &locals))
        }
        Err(error) => Err(error),
    }
}

/// One line for each resource of each flavor.
fn table(rows: &[QueueRow], is_wide: bool) -> TextTable {
    let mut header = vec!["NAME", "COHORT", "WEIGHT", "SHARE", "RUNNING", "WAITING"];
    let queue_columns = header.len();
    header.extend(["RESOURCE", "FLAVOR", "QUOTA", "USED", "BORROWED"]);
    header.extend(is_wide.then_some("NAMESPACES"));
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
            lines.push(cells);
        }
    }
    TextTable { header, rows: lines }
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
