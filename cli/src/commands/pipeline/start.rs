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
use crate::commands::submit::{How, refused, show_warnings, submit};
use crate::connect::connect_or_start;
use crate::exit::Failure;
use crate::files::{self, Manifest};
use crate::output::line;

/// Whether a manifest is a compiled pipeline.
pub(in crate::commands) fn is_one(manifest: &Manifest) -> bool {
    let documents = parse_documents(&manifest.bytes).unwrap_or_default();
    documents.iter().any(|document| Package::is_pipeline(&document.value))
}

pub(super) async fn run(global: &Global, args: &RunPipeline) -> Result<ExitCode, Failure> {
    let manifest = read(&args.file)?;
    let own = global.clone();
    let connected = tokio::task::spawn_blocking(move || connect_or_start(&own)).await;
    let client = connected
        .map_err(|error| Failure::unreachable(ErrorCode::NO_COORDINATOR, error.to_string()))??;
    start(&client, global, args, &manifest).await
}

fn read(file: &Path) -> Result<Manifest, Failure> {
    let mut all = files::read_all(&[file.to_owned()])?;
    match all.len() {
        1 => Ok(all.remove(0)),
        _ => Err(Failure::usage(format!("{} is no file with a pipeline", file.display()))),
    }
}

/// Runs a pipeline that `muster run` was given.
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
    let bad = |why: String| {
        Failure::refused(ErrorCode::UNREADABLE_MANIFEST, format!("{}: {why}", manifest.name))
    };
    let Package { pipeline: mut spec, platform } =
        Package::read(&manifest.bytes).map_err(|error| bad(error.to_string()))?;
    let pipeline = Pipeline::read(&spec).map_err(|problems| bad(problems.to_string()))?;
    let parameters = parameters(&pipeline, &args.parameters)?;
    if args.no_cache {
        forget_results(&mut spec);
    }
    let called = &pipeline.spec().pipeline_info.name;
    let mut object = json!({
        "apiVersion": "muster.dev/v1",
        "kind": "PipelineRun",
        "metadata": {"generateName": prefix(called)},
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
        // Steps start in folders of their own, wherever they run.
        directory: PathBuf::new(),
        folder: None,
    };
    let only = How { create_only: true, ..How::default() };
    let reply = submit(client, &manifest, &global.namespace, only).await?;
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

/// What the name of a run begins with.
fn prefix(called: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String = called.chars().map(plain).take(40).collect();
    format!("{}-", name.trim_matches('-'))
}

/// Reads NAME=VALUE by the types of the pipeline. All that is wrong is said at once.
fn parameters(pipeline: &Pipeline, given: &[String]) -> Result<Map<String, Value>, Failure> {
    let known = pipeline.inputs();
    let (mut parameters, mut wrong) = (Map::new(), Vec::new());
    for one in given {
        let Some((name, text)) = one.split_once('=') else {
            wrong.push(format!("-p {one}: write it as NAME=VALUE"));
            continue;
        };
        let Some(spec) = known.get(name) else {
            let names: Vec<&str> = known.keys().map(String::as_str).collect();
            wrong.push(format!(
                "-p {name}: the pipeline has no such parameter; it has {}",
                names.join(", ")
            ));
            continue;
        };
        match read_value(text, spec.kind()) {
            Ok(value) => drop(parameters.insert(name.to_owned(), value)),
            Err(why) => wrong.push(format!("-p {name}: {why}")),
        }
    }
    if wrong.is_empty() { Ok(parameters) } else { Err(Failure::usage(wrong.join("\n"))) }
}

/// Lets no task take the result of an earlier one.
fn forget_results(spec: &mut Value) {
    match spec {
        Value::Object(fields) => {
            for name in ["cachingOptions", "caching_options"] {
                if fields.contains_key(name) {
                    fields.insert(name.into(), json!({}));
                }
            }
            fields.values_mut().for_each(forget_results);
        }
        Value::Array(items) => items.iter_mut().for_each(forget_results),
        _ => {}
    }
}
