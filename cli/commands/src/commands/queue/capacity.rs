//! `muster queue gpus`, and the tables of GPUs and priority classes below the queues.

use std::process::ExitCode;

use muster_client::api;
use serde_json::{Value, json};

use crate::args::{Format, Global};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{TextTable, line, print_message, print_rows, print_value};

pub(super) async fn run(global: &Global, format: Format) -> Result<ExitCode, Failure> {
    let models = connect(global)?.capacity("").await?.gpu_models;
    match format {
        Format::Json | Format::Yaml => {
            print_value(&models.iter().map(gpu_value).collect::<Value>(), format)?;
        }
        Format::Name => {
            for model in models.iter().filter(|model| !model.name.is_empty()) {
                line(&model.name);
            }
        }
        Format::Table | Format::Wide if models.is_empty() => print_message("no node has GPUs"),
        Format::Table | Format::Wide => print_rows(&gpu_table(&models)),
    }
    Ok(ExitCode::SUCCESS)
}

fn gpu_value(model: &api::GpuModel) -> Value {
    json!({
        "model": (!model.name.is_empty()).then_some(&model.name),
        "resource": model.resource,
        "total": model.total,
        "free": model.free,
        "mostFreeOnOneNode": model.most_free_on_one_node,
    })
}

pub(super) fn gpu_table(models: &[api::GpuModel]) -> TextTable {
    let row = |model: &api::GpuModel| {
        vec![
            if model.name.is_empty() { "<unknown>".to_owned() } else { model.name.clone() },
            model.total.to_string(),
            model.free.to_string(),
            model.most_free_on_one_node.to_string(),
        ]
    };
    let header = vec!["GPU-MODEL", "TOTAL", "FREE", "MOST-ON-ONE-NODE"];
    TextTable { header, rows: models.iter().map(row).collect() }
}

pub(super) fn class_table(classes: &[api::UsablePriorityClass]) -> TextTable {
    let word = |holds: bool| if holds { "yes" } else { "no" }.to_owned();
    let row = |class: &api::UsablePriorityClass| {
        vec![
            class.name.clone(),
            class.value.to_string(),
            word(class.is_default),
            word(!class.never_preempts),
        ]
    };
    let header = vec!["PRIORITY-CLASS", "VALUE", "DEFAULT", "PREEMPTS"];
    TextTable { header, rows: classes.iter().map(row).collect() }
}
