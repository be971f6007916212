//! `muster pipeline run`

use std::path::PathBuf;
use std::process::ExitCode;

use muster_client::{Client, api};
use muster_kinds::pipelines::{Package, RunSpec};
use muster_kinds::{QUEUE_LABEL, parse_documents};
use muster_model::{ErrorCode, Metadata, ObjectMeta};
use muster_pipelines::{Pipeline, Problem, read_value};
use serde_json::{Map, Value, json};

use super::args::{PipelineFile, RunPipeline};
use super::code::Timing;
use super::compile::compile;
use super::{code, dry_run, follow, upload, volumes};
use crate::args::{Format, Global};
use crate::cluster::submit::{ApplyOptions, show_warnings, submit_accepted};
use crate::connect::connect_or_start;
use crate::exit::Failure;
use crate::files::{self, Manifest};
use crate::output::line;
use crate::slurm::default_daemon;

/// Whether a manifest is a compiled pipeline.
pub(crate) fn is_pipeline(manifest: &Manifest) -> bool {
    let documents = parse_documents(&manifest.bytes).unwrap_or_default();
    documents.iter().any(|document| Package::is_pipeline(&document.value))
}

pub(super) async fn run(global: &Global, args: &RunPipeline) -> Result<ExitCode, Failure> {
    let manifest = read(global, &args.pipeline).await?;
    if args.dry_run {
        let client = connect(global).await?;
        return Box::pin(dry_run::run(&client, global, args, &manifest)).await;
    }

    let mut prepared = prepare(&manifest, &args.pipeline)?;
    default_daemon::start_for_work(global)?;
    let client = connect(global).await?;
    Box::pin(dry_run::warn_about_queue(&client, global, &args.pipeline)).await?;
    Box::pin(code::attach(&client, global, &args.pipeline, Timing::Now, &mut prepared.spec))
        .await?;
    start(&client, global, args, &manifest, prepared).await
}

/// Connects to the coordinator, and starts one on this machine if there is none.
pub(crate) async fn connect(global: &Global) -> Result<Client, Failure> {
    let global = global.clone();
    let connected = tokio::task::spawn_blocking(move || connect_or_start(&global)).await;
    connected.map_err(|error| Failure::unreachable(ErrorCode::NO_COORDINATOR, error.to_string()))?
}

/// Returns the compiled pipeline, after compiling or unpacking its file if necessary.
pub(crate) async fn read(global: &Global, args: &PipelineFile) -> Result<Manifest, Failure> {
    let name = args.file.display().to_string();
    if args.is_python() {
        let global = global.clone();
        let file = args.file.clone();
        let function = args.function.clone();
        let work = move || compile(&global, &file, function.as_deref());
        let bytes = tokio::task::spawn_blocking(work).await.map_err(std::io::Error::other)??;
        return Ok(Manifest { name, bytes, directory: PathBuf::new(), folder: None });
    }
    if args.function.is_some() {
        return Err(Failure::usage(format!("--function applies to Python files, not to {name}")));
    }
    if let Some(reference) = args.uploaded() {
        let bytes = Box::pin(upload::download(global, reference)).await?;
        return Ok(Manifest { name, bytes, directory: PathBuf::new(), folder: None });
    }
    let Ok([manifest]) =
        <[Manifest; 1]>::try_from(files::read_all(std::slice::from_ref(&args.file))?)
    else {
        return Err(Failure::usage(format!("{name} is not a pipeline file")));
    };
    let bytes = muster_uploads::unpack(&manifest.bytes).map_err(|error| {
        Failure::refused(ErrorCode::UNREADABLE_MANIFEST, format!("{name}: {error}"))
    })?;
    Ok(Manifest { bytes, ..manifest })
}

/// Runs a pipeline that was passed to `muster run`.
pub(crate) async fn run_file(
    client: &Client,
    global: &Global,
    manifest: &Manifest,
    detach: bool,
    output: crate::args::Output,
) -> Result<ExitCode, Failure> {
    let args = RunPipeline {
        pipeline: PipelineFile::default(),
        name: None,
        detach,
        dry_run: false,
        output,
    };
    let mut prepared = prepare(manifest, &args.pipeline)?;
    Box::pin(code::attach(client, global, &args.pipeline, Timing::Now, &mut prepared.spec)).await?;
    start(client, global, &args, manifest, prepared).await
}

/// What runs and schedules of a pipeline have in common.
pub(crate) struct Prepared {
    /// The name of the pipeline, as the name of an object.
    pub(crate) name: String,
    pub(crate) spec: Value,
}

pub(crate) fn prepare(manifest: &Manifest, args: &PipelineFile) -> Result<Prepared, Failure> {
    let package = Package::read(&manifest.bytes).map_err(|error| unreadable(manifest, &error))?;
    let pipeline =
        Pipeline::read(&package.pipeline).map_err(|problems| unreadable(manifest, &problems))?;
    let spec = run_spec(package, parameters(&pipeline, &args.parameters)?, args)?;
    Ok(Prepared { name: object_name(&pipeline.spec().pipeline_info.name), spec })
}

pub(super) fn unreadable(file: &Manifest, reason: &dyn std::fmt::Display) -> Failure {
    Failure::refused(ErrorCode::UNREADABLE_MANIFEST, format!("{}: {reason}", file.name))
}

/// Returns the `spec` of a run or a schedule.
pub(super) fn run_spec(
    package: Package,
    parameters: Map<String, Value>,
    args: &PipelineFile,
) -> Result<Value, Failure> {
    let Package { pipeline: mut pipeline_spec, platform } = package;
    if args.no_cache {
        disable_caching(&mut pipeline_spec);
    }
    let pipeline_root = match &args.root {
        None => String::new(),
        Some(root) if root.contains("://") => root.clone(),
        Some(root) => std::path::absolute(root)?.to_string_lossy().into_owned(),
    };
    let spec = RunSpec {
        pipeline_spec,
        platform_spec: platform,
        parameters,
        pipeline_root,
        keep_going: args.keep_going,
        max_cache_age_seconds: args.max_cache_age.map(|age| age.as_secs()),
        ..RunSpec::default()
    };
    let mut spec = json!(spec);
    volumes::attach(&args.volume, &mut spec)?;
    Ok(spec)
}

/// Adds the label of `--queue`, which runs and steps inherit.
pub(super) fn with_queue(metadata: Value, args: &PipelineFile) -> Metadata {
    let mut metadata = Metadata(metadata);
    if let Some(queue) = &args.queue {
        metadata.set_label(QUEUE_LABEL, queue.as_str());
    }
    metadata
}

/// Applies the object that was made from a pipeline's file. Prints its warnings, except in a dry
/// run.
pub(crate) async fn apply(
    client: &Client,
    global: &Global,
    file: &Manifest,
    object: &Value,
    options: ApplyOptions,
) -> Result<api::Applied, Failure> {
    // Steps run in their own directories, so no submit directory is needed.
    let manifest = Manifest::of(file.name.clone(), object, PathBuf::new());
    let reply = submit_accepted(client, &manifest, &global.namespace, options).await?;
    if !options.dry_run {
        reply.applied.iter().for_each(show_warnings);
    }
    Ok(reply.applied.into_iter().next().unwrap_or_default())
}

pub(super) fn run_object(args: &RunPipeline, Prepared { name, spec }: Prepared) -> Value {
    let metadata = match &args.name {
        Some(name) => json!({"name": name}),
        None => json!({"generateName": format!("{name}-")}),
    };
    json!({
        "apiVersion": "muster.dev/v1",
        "kind": "PipelineRun",
        "metadata": with_queue(metadata, &args.pipeline),
        "spec": spec,
    })
}

async fn start(
    client: &Client,
    global: &Global,
    args: &RunPipeline,
    manifest: &Manifest,
    prepared: Prepared,
) -> Result<ExitCode, Failure> {
    let object = run_object(args, prepared);
    let options = ApplyOptions { create_only: true, ..ApplyOptions::default() };
    let applied = apply(client, global, manifest, &object, options).await?;
    let run = applied.r#ref.unwrap_or_default().name;
    if args.detach {
        match args.output.output {
            Format::Json | Format::Yaml => {
                crate::output::print_value(&json!({"run": run}), args.output.output)?;
            }
            _ => line(format!("pipelinerun/{run}")),
        }
        return Ok(ExitCode::SUCCESS);
    }

    follow::follow(client, global, &run, args.output.output, applied.warnings).await
}

fn object_name(pipeline_name: &str) -> String {
    let sanitize = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String = pipeline_name.chars().map(sanitize).take(40).collect();
    name.trim_matches('-').to_owned()
}

/// Parses NAME=VALUE arguments with the types of the pipeline's inputs. Returns the valid ones,
/// and the mistakes in the others.
pub(super) fn parse_parameters(
    pipeline: &Pipeline,
    given: &[String],
) -> (Map<String, Value>, Vec<String>) {
    let inputs = pipeline.inputs();
    let mut parameters = Map::new();
    let mut problems = Vec::new();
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
    (parameters, problems)
}

/// Returns the parameters of a run, or all mistakes in them at once.
fn parameters(pipeline: &Pipeline, given: &[String]) -> Result<Map<String, Value>, Failure> {
    let (parameters, problems) = parse_parameters(pipeline, given);
    if problems.is_empty()
        && let Err(found) = pipeline.parameters(&parameters)
    {
        let describe = |problem: &Problem| {
            format!("-p {} {}", problem.field.trim_start_matches("parameters."), problem.message)
        };
        return Err(Failure::refused(
            ErrorCode::INVALID_MANIFEST,
            found.0.iter().map(describe).collect::<Vec<_>>().join("\n"),
        ));
    }

    if problems.is_empty() { Ok(parameters) } else { Err(Failure::usage(problems.join("\n"))) }
}

/// Disables caching for every task, so that none reuses an earlier result.
fn disable_caching(spec: &mut Value) {
    match spec {
        Value::Object(fields) => {
            for name in ["cachingOptions", "caching_options"] {
                if let Some(Value::Object(options)) = fields.get_mut(name) {
                    options.retain(|name, _| name != "enableCache" && name != "enable_cache");
                }
            }
            fields.values_mut().for_each(disable_caching);
        }
        Value::Array(items) => items.iter_mut().for_each(disable_caching),
        _ => {}
    }
}
