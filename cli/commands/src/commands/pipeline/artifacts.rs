//! `muster pipeline artifacts` and `muster pipeline lineage`

use std::process::ExitCode;

use muster_client::api;
use muster_pipelines::{Artifact, ArtifactHistory, Lineage, TaskArtifacts};
use serde_json::{Value, json};

use super::args::PipelineArtifacts;
use super::fetch::progress;
use crate::args::{Format, Global};
use crate::connect::connect;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::{TextTable, line, print_message, print_rows, print_value};

async fn fetch_lineage(global: &Global, run: &str) -> Result<Lineage, Failure> {
    lineage_of(&progress(&connect(global)?, global, run).await?)
}

pub(super) fn lineage_of(progress: &api::PipelineRunProgress) -> Result<Lineage, Failure> {
    let mut tasks = Vec::new();
    for task in &progress.tasks {
        let inputs: Value = decode(&task.inputs)?;
        let outputs: Value = decode(&task.outputs)?;
        tasks.push(TaskArtifacts::from_json(&task.path, &inputs, &outputs));
    }
    Ok(Lineage::new(tasks))
}

/// `STEP.OUTPUT`, if a step of this run produced the artifact.
fn output_name(history: &ArtifactHistory<'_>) -> Option<String> {
    history.producer.map(|link| format!("{}.{}", link.step.path, link.key))
}

fn artifact_row(history: &ArtifactHistory<'_>, places: &api::LocateArtifactsReply) -> Vec<String> {
    let artifact = history.artifact;
    let title = artifact.r#type["schemaTitle"].as_str().unwrap_or("system.Artifact");
    let numbers = artifact.metadata.iter().filter(|(_, value)| value.is_number());
    let numbers: Vec<_> = numbers.map(|(name, value)| format!("{name}={value}")).collect();
    let nodes = match places.artifacts.get(&artifact.uri) {
        Some(place) if place.missing.is_empty() => place.nodes.join(","),
        Some(_) => "missing".into(),
        None => "-".into(),
    };
    vec![
        output_name(history).unwrap_or_default(),
        title.trim_start_matches("system.").to_owned(),
        numbers.join(" "),
        artifact.size.map_or_else(|| "-".into(), muster_disk::human_size),
        nodes,
        if artifact.no_file { "-".into() } else { artifact.uri.clone() },
    ]
}

fn artifact_item(artifact: &Artifact, places: &api::LocateArtifactsReply) -> Value {
    let mut item = json!(artifact);
    match places.artifacts.get(&artifact.uri) {
        Some(place) if place.missing.is_empty() => item["nodes"] = json!(place.nodes),
        Some(place) => item["missing"] = json!(place.missing),
        None => {}
    }
    item
}

pub(super) async fn list(global: &Global, args: &PipelineArtifacts) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let lineage = lineage_of(&progress(&client, global, &args.run).await?)?;
    let artifacts = lineage.artifacts();
    let places = match client.locate_artifacts(&global.namespace, &args.run).await {
        Ok(places) => places,
        Err(error) => {
            print_message(format!("the nodes of the artifacts are not known: {error}"));
            api::LocateArtifactsReply::default()
        }
    };

    match args.output.output {
        Format::Table | Format::Wide if artifacts.is_empty() => print_message("no artifacts"),
        Format::Table | Format::Wide => {
            let header = vec!["artifact", "type", "metrics", "size", "nodes", "place"];
            let rows = sorted(artifacts.values().map(|history| artifact_row(history, &places)));
            print_rows(&TextTable { header, rows });
            for (uri, place) in places.artifacts.iter().filter(|(_, at)| !at.missing.is_empty()) {
                print_message(format!("{uri} is missing: {}", place.missing));
            }
        }
        Format::Name => artifacts.keys().for_each(line),
        format => {
            let items: Vec<_> = artifacts
                .values()
                .map(|history| artifact_item(history.artifact, &places))
                .collect();
            print_value(&json!({"kind": "List", "items": items}), format)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn lineage(
    global: &Global,
    args: &PipelineArtifacts,
) -> Result<ExitCode, Failure> {
    let lineage = fetch_lineage(global, &args.run).await?;
    let artifacts = lineage.artifacts();
    match args.output.output {
        Format::Json | Format::Yaml => {
            let item = |history: &ArtifactHistory<'_>| {
                json!({
                    "id": history.artifact.id,
                    "artifact": history.artifact,
                    "maker": output_name(history).unwrap_or_default(),
                    "from": history.sources().map(|source| &source.id).collect::<Vec<_>>(),
                    "users": history.consumers,
                })
            };
            let items: Vec<Value> = artifacts.values().map(item).collect();
            print_value(&json!({"kind": "List", "items": items}), args.output.output)?;
        }
        _ if artifacts.is_empty() => print_message("no artifacts"),
        _ => {
            let label = |artifact: &Artifact| {
                artifacts
                    .get(&*artifact.id)
                    .and_then(output_name)
                    .unwrap_or_else(|| artifact.uri.clone())
            };
            let row = |history: &ArtifactHistory<'_>| {
                let sources: Vec<String> = history.sources().map(label).collect();
                vec![label(history.artifact), sources.join(", "), history.consumers.join(", ")]
            };
            let header = vec!["artifact", "made from", "used by"];
            print_rows(&TextTable { header, rows: sorted(artifacts.values().map(row)) });
        }
    }

    Ok(ExitCode::SUCCESS)
}

fn sorted(rows: impl Iterator<Item = Vec<String>>) -> Vec<Vec<String>> {
    let mut rows: Vec<_> = rows.collect();
    rows.sort();
    rows
}
