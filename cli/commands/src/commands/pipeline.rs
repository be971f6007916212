//! `muster pipeline`

pub(crate) mod args;
mod artifacts;
mod cache_key;
mod code;
mod compile;
pub(crate) mod dry_run;
pub(crate) mod fetch;
mod follow;
mod graph;
mod list;
pub(crate) mod logs;
mod mlflow;
mod names;
mod schedule;
pub(crate) mod start;
pub(crate) mod summary;
mod upload;
mod volumes;

use std::process::ExitCode;

use muster_client::{Client, JobPhase};
use muster_kinds::pipelines::{RECURRING, RunState};
use muster_model::ErrorCode;
use serde_json::Value;

use self::args::{PipelineCommand, PipelineRun};
use self::fetch::{KIND, progress};
use super::get;
use crate::args::Global;
use crate::cluster::edit::edit_in_any_phase;
use crate::cluster::objects::report;
use crate::connect::connect;
use crate::exit::Failure;
use crate::target::{Target, get_request};

pub(super) async fn run(
    global: &Global,
    mut command: PipelineCommand,
) -> Result<ExitCode, Failure> {
    names::resolve(global, &mut command).await?;
    match command {
        PipelineCommand::Run(args) => start::run(global, &args).await,
        PipelineCommand::List(args) => list::run(global, args).await,
        PipelineCommand::Compare(args) => summary::compare(global, &args).await,
        PipelineCommand::Schedule(args) => schedule::run(global, &args).await,
        PipelineCommand::Upload(args) => upload::run(global, &args).await,
        PipelineCommand::Schedules(args) => get::run_for(global, RECURRING, args).await,
        PipelineCommand::Follow(args) => {
            let client = connect(global)?;
            follow::follow(&client, global, &args.run, args.output.output, Vec::new()).await
        }
        PipelineCommand::Logs(args) => logs::run(global, &args).await,
        PipelineCommand::Retry(args) => retry(global, &args).await,
        PipelineCommand::Stop(args) => stop(global, &args).await,
        PipelineCommand::Artifacts(args) => artifacts::list(global, &args).await,
        PipelineCommand::Lineage(args) => artifacts::lineage(global, &args).await,
        PipelineCommand::Mlflow(args) => mlflow::start(global, &args).await,
    }
}

/// Changes the specification of a run.
async fn update_spec(
    client: &Client,
    global: &Global,
    run: &str,
    change: impl Fn(&mut Value),
) -> Result<(), Failure> {
    let target = Target { kind: KIND.into(), name: run.to_owned() };
    let change = |object: &mut Value, _: Option<JobPhase>| {
        change(&mut object["spec"]);
        Ok(true)
    };
    edit_in_any_phase(client, &global.namespace, &target, change).await.map(drop)
}

async fn retry(global: &Global, args: &PipelineRun) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let before = progress(&client, global, &args.run).await?;
    if !RunState::named(&before.state).is_some_and(RunState::can_retry) {
        let message = format!(
            "{} is {}; only a failed or stopped run can be retried",
            args.run,
            before.state.to_lowercase()
        );
        return Err(Failure::refused(ErrorCode::JOB_ENDED, message));
    }
    let run = client.get(get_request(KIND, &global.namespace, &args.run)).await?;
    if code::has_snapshot(&crate::json::decode::<Value>(&run.json)?["spec"]) {
        crate::output::print_message(
            "warning: a retry uses the project as it was at the start of the run; after an edit, \
             use `muster pipeline run FILE` instead",
        );
    }
    update_spec(&client, global, &args.run, |spec| {
        spec["retries"] = (spec["retries"].as_u64().unwrap_or(0) + 1).into();
        spec["terminate"] = false.into();
    })
    .await?;
    follow::follow(&client, global, &args.run, args.output.output, Vec::new()).await
}

pub(super) async fn stop(global: &Global, args: &PipelineRun) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let before = progress(&client, global, &args.run).await?;
    if follow::is_over(&before) {
        let message = format!("{} has ended ({})", args.run, before.state.to_lowercase());
        return Err(Failure::refused(ErrorCode::JOB_ENDED, message));
    }
    update_spec(&client, global, &args.run, |spec| spec["terminate"] = true.into()).await?;
    let run = get_request(KIND, &global.namespace, &args.run);
    report(&client, run, &format!("{} stopped", args.run), args.output.output).await?;
    Ok(ExitCode::SUCCESS)
}
