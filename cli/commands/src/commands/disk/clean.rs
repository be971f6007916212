//! `muster disk clean`: frees the caches of the coordinator and the nodes.

use std::process::ExitCode;

use muster_client::api;
use muster_disk::human_size;
use serde_json::json;

use crate::args::{Format, Global};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{Spinner, line, print_message, print_value};

pub(super) async fn run(global: &Global, format: Format) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let machines = Spinner::show_during("cleaning", client.clean_caches()).await?;

    let is_text = !matches!(format, Format::Json | Format::Yaml);
    let mut items = Vec::new();
    for api::CleanedCaches { node, freed_bytes, problem } in machines {
        let place = if node.is_empty() { "the coordinator".into() } else { format!("node {node}") };
        match freed_bytes {
            Some(bytes) if is_text => line(format!("freed {} on {place}", human_size(bytes))),
            Some(_) => {}
            None => print_message(format!("warning: {place} is not cleaned: {problem}")),
        }
        items.push(json!({
            "node": (!node.is_empty()).then_some(node),
            "freed": freed_bytes,
            "problem": (!problem.is_empty()).then_some(problem),
        }));
    }

    if is_text {
        print_message(
            "what jobs and runs need stays, as does what was used in the last ten minutes; `muster \
             env prune` deletes environments and images",
        );
    } else {
        print_value(&items.into(), format)?;
    }
    Ok(ExitCode::SUCCESS)
}
