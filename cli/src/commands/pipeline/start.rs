//! `muster pipeline run`

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use muster_client::Client;
use muster_kinds::parse_documents;
use muster_kinds::pipeline::Package;
use muster_model::ErrorCode;
use muster_pipelines::{Pipeline, read_value};
use serde_json::{Map, Value, json};

use super::follow;
use crate::args::{Format, Global, RunPipeline};
use crate::commands::submit::{ApplyOptions, refused, show_warnings, submit};
use crate::connect::connect_or_start;
use crate::exit::Failure;
use crate::files::{self, Manifest};
use crate::output::line;

/// Whether a manifest is a compiled pipeline.
pub(in crate::commands) fn is_pipeline(manifest: &Manifest) -> bool {
    let documents = parse_documents(&manifest.bytes).unwrap_or_default();
    documents.iter().any(|document| Package::is_pipeline(&document.value))
}

pub(super) async fn run(global: &Global, args: &RunPipeline) -> Result<ExitCode, Failure> {
    let manifest = read(&args.file)?;
    let owned_global = global.clone();
    let connected = tokio::task::spawn_blocking(move || connect_or_start(&owned_global)).await;
    let client = connected
        .map_err(|error| Failure::unreachable(ErrorCode::NO_COORDINATOR, error.to_string()))??;
    start(&client, global, args, &manifest).await
}

fn read(file: &Path) -> Result<Manifest, Failure> {
    let mut manifests = files::read_all(&[file.to_owned()])?;
    match manifests.len() {
        1 => Ok(manifests.remove(0)),
        _ => Err(Failure::usage(format!("{} is not a pipeline file", file.display()))),
    }
}

/// Runs a pipeline that was passed to `muster run`.
pub(in crate::commands) async fn run_file(
    client: &Client,
    global: &Global,
    manifest: &Manifest,
    detach: bool,
    output: crate::args::Output,
) -> Result<ExitCode, Failure> {
    let args = RunPipeline {
        file: manifest.name.clone().into(),
        parameters: Vec::new(),
        name: None,
        root: None,
        no_cache: false,
        detach,
        output,
    };
    start(client, global, &args, manifest).await
}

async fn start(
    client: &Client,
    global: &Global,
    args: &RunPipeline,
    manifest: &Manifest,
) -> Result<ExitCode, Failure> {
    let invalid = |reason: String| {
        Failure::refused(ErrorCode::UNREADABLE_MANIFEST, format!("{}: {reason}", manifest.name))
    };
    let Package { pipeline: mut spec, platform } =
        Package::read(&manifest.bytes).map_err(|error| invalid(error.to_string()))?;
    let pipeline = Pipeline::read(&spec).map_err(|problems| invalid(problems.to_string()))?;
    let parameters = parameters(&pipeline, &args.parameters)?;
    if args.no_cache {
        disable_caching(&mut spec);
    }
    let pipeline_name = &pipeline.spec().pipeline_info.name;
    let mut object = json!({
        "apiVersion": "muster.dev/v1",
        "kind": "PipelineRun",
        "metadata": {"generateName": prefix(pipeline_name)},
        "spec": {"pipelineSpec": spec, "parameters": parameters},
    });
    if let Some(name) = &args.name {
        object["metadata"] = json!({"name": name});
    }
    if !platform.is_null() {
        object["spec"]["platformSpec"] = platform;
    }
    if let Some(root) = &args.root {
        object["spec"]["pipelineRoot"] = match root.contains("://") {
            true => json!(root),
            false => json!(std::path::absolute(root)?.to_string_lossy()),
        };
    }
    let manifest = Manifest {
        name: manifest.name.clone(),
        bytes: object.to_string().into_bytes(),
        // Steps run in their own directories, so no submit directory is needed.
        directory: PathBuf::new(),
        folder: None,
    };
    let options = ApplyOptions { create_only: true, ..ApplyOptions::default() };
    let reply = submit(client, &manifest, &global.namespace, options).await?;
    if !reply.refused.is_empty() {
        return Err(refused(&manifest, &reply.refused));
    }
    reply.applied.iter().for_each(show_warnings);
    let run = reply.applied.into_iter().find_map(|applied| applied.r#ref);
    let run = run.map(|run| run.name).unwrap_or_default();
    if args.detach {
        match args.output.output {
            Format::Json | Format::Yaml => {
                crate::output::print_value(&json!({"run": run}), args.output.output)?;
            }
            _ => line(format!("pipelinerun/{run}")),
        }
        return Ok(ExitCode::SUCCESS);
    }
    follow::follow(client, global, &run, args.output.output).await
}

/// Returns the prefix for the generated names of a pipeline's runs.
fn prefix(pipeline_name: &str) -> String {
    let sanitize = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String = pipeline_name.chars().map(sanitize).take(40).collect();
    format!("{}-", name.trim_matches('-'))
}

/// Parses NAME=VALUE arguments with the types of the pipeline's inputs. Reports all mistakes at
/// once.
fn parameters(pipeline: &Pipeline, given: &[String]) -> Result<Map<String, Value>, Failure> {
    let inputs = pipeline.inputs();
    let (mut parameters, mut problems) = (Map::new(), Vec::new());
    for argument in given {
        let Some((name, text)) = argument.split_once('=') else {
            problems.push(format!("-p {argument}: write it as NAME=VALUE"));
            continue;
        };
        let Some(spec) = inputs.get(name) else {
            let names: Vec<&str> = inputs.keys().map(String::as_str).collect();
            problems.push(format!(
                "-p {name}: the pipeline has no such parameter; it has {}",
                names.join(", ")
            ));
            continue;
        };
        match read_value(text, spec.kind()) {
            Ok(value) => drop(parameters.insert(name.to_owned(), value)),
            Err(reason) => problems.push(format!("-p {name}: {reason}")),
        }
    }
    if problems.is_empty() { Ok(parameters) } else { Err(Failure::usage(problems.join("\n"))) }
}

/// Disables caching for every task, so that none reuses an earlier result.
fn disable_caching(spec: &mut Value) {
    match spec {
        Value::Object(fields) => {
            for name in ["cachingOptions", "caching_options"] {
                if fields.contains_key(name) {
                    fields.insert(name.into(), json!({}));
                }
            }
            fields.values_mut().for_each(disable_caching);
        }
        Value::Array(items) => items.iter_mut().for_each(disable_caching),
        _ => {}
    }
}
