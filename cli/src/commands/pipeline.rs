//! `muster pipeline`

mod artifacts;
mod follow;
mod graph;
mod mlflow;
mod start;

use std::process::ExitCode;

use muster_client::{Client, api};
use muster_model::ErrorCode;
use serde_json::Value;

use super::submit::{ApplyOptions, refused, submit};
use super::{get, logs};
use crate::args::{Get, Global, Logs, PipelineCommand, PipelineLogs, PipelineRun};
use crate::connect::connect;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::{line, print_message};

pub(super) use start::{is_pipeline, run_file};

/// The API's name for pipeline runs.
const KIND: &str = "pipelineruns.muster.dev";

pub(super) async fn run(global: &Global, command: PipelineCommand) -> Result<ExitCode, Failure> {
    match command {
        PipelineCommand::Run(args) => start::run(global, &args).await,
        PipelineCommand::Runs(args) => {
            let what = [KIND.to_owned()].into_iter().chain(args.what).collect();
            get::run(global, &Get { what, ..args }).await
        }
        PipelineCommand::Follow(args) => {
            let client = connect(global)?;
            follow::follow(&client, global, &args.run, args.output.output).await
        }
        PipelineCommand::Logs(args) => print_logs(global, &args).await,
        PipelineCommand::Retry(args) => retry(global, &args).await,
        PipelineCommand::Stop(args) => stop(global, &args).await,
        PipelineCommand::Artifacts(args) => artifacts::list(global, &args).await,
        PipelineCommand::Lineage(args) => artifacts::lineage(global, &args).await,
        PipelineCommand::Mlflow(args) => mlflow::start(global, &args).await,
    }
}

/// Fetches the current progress of a run.
async fn progress(
    client: &Client,
    global: &Global,
    run: &str,
) -> Result<api::PipelineRunProgress, Failure> {
    let mut progress = client.follow_pipeline_run(&global.namespace, run, true).await?;
    Ok(progress.next().await?.unwrap_or_default())
}

async fn print_logs(global: &Global, args: &PipelineLogs) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let mut tasks = progress(&client, global, &args.run).await?.tasks;
    let is_selected = |task: &api::PipelineTask| {
        let has_name = |wanted: &String| {
            let last = task.path.rsplit('/').next().unwrap_or_default();
            [&*task.path, &*task.name, last].contains(&&**wanted)
        };
        args.tasks.is_empty() || args.tasks.iter().any(has_name)
    };
    tasks.retain(|task| !task.job.is_empty() && is_selected(task));
    if tasks.is_empty() {
        print_message("no matching step has started");
    }
    for task in &tasks {
        if tasks.len() > 1 {
            line(format!("==> {} <==", task.path));
        }
        let job_args = Logs {
            job: Some(task.job.clone()),
            replicas: Vec::new(),
            follow: false,
            tail: None,
            timestamps: false,
            generation: None,
            previous: false,
        };
        logs::run(global, &job_args).await?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Changes the specification of a run.
async fn update_spec(
    client: &Client,
    global: &Global,
    run: &str,
    change: impl Fn(&mut Value),
) -> Result<(), Failure> {
    let request = api::GetRequest {
        kind: KIND.into(),
        namespace: global.namespace.clone(),
        name: run.to_owned(),
    };
    let object = client.get(request).await?;
    let mut object: Value = serde_json::from_slice(&object.json).unwrap_or_default();
    change(&mut object["spec"]);
    let manifest = Manifest {
        name: run.to_owned(),
        bytes: object.to_string().into_bytes(),
        directory: std::env::current_dir()?,
        folder: None,
    };
    let options = ApplyOptions { update_only: true, ..ApplyOptions::default() };
    let reply = submit(client, &manifest, &global.namespace, options).await?;
    if reply.refused.is_empty() { Ok(()) } else { Err(refused(&manifest, &reply.refused)) }
}

async fn retry(global: &Global, args: &PipelineRun) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let before = progress(&client, global, &args.run).await?;
    if !["FAILED", "CANCELED"].contains(&&*before.state) {
        let message = format!(
            "{} is {}; only a failed or stopped run can be retried",
            args.run,
            before.state.to_lowercase()
        );
        return Err(Failure::refused(ErrorCode::JOB_ENDED, message));
    }
    update_spec(&client, global, &args.run, |spec| {
        spec["retries"] = (spec["retries"].as_u64().unwrap_or(0) + 1).into();
        spec["terminate"] = false.into();
    })
    .await?;
    follow::follow(&client, global, &args.run, args.output.output).await
}

async fn stop(global: &Global, args: &PipelineRun) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let before = progress(&client, global, &args.run).await?;
    if follow::is_over(&before) {
        let message = format!("{} has ended ({})", args.run, before.state.to_lowercase());
        return Err(Failure::refused(ErrorCode::JOB_ENDED, message));
    }
    update_spec(&client, global, &args.run, |spec| spec["terminate"] = true.into()).await?;
    line(format!("{} stopped", args.run));
    Ok(ExitCode::SUCCESS)
}
