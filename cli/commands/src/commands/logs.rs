//! `muster logs`

pub(crate) mod args;
mod service;
mod trials;

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::process::ExitCode;

use muster_client::{Client, api};
use muster_model::RunNumber;

use self::args::Logs;
use super::pipeline;
use crate::args::Global;
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::log_stream::{Printed, previous_generation, print};
use crate::output::{LogFormatter, print_message, write_stdout};
use crate::resolve::{Family, Intent, Replica, find, replica_of, resolve};
use crate::runs::history::RunHistory;
use crate::runs::{self, Run};
use crate::target::Target;

/// What has logs.
const FAMILIES: &[Family] =
    &[Family::Job, Family::Service, Family::Notebook, Family::Replica, Family::Run];

pub(super) async fn run(global: &Global, args: &Logs) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let target = match &args.job {
        Some(job) => Target::parse(job),
        None => {
            let run = runs::last(&client, global).await?;
            let Some(job) = run.current_job() else {
                return print_earlier_run(&client, args, "the last run", run).await;
            };
            Target { kind: job.kind.clone(), name: job.name.clone() }
        }
    };
    // An experiment counts only if nothing else has the name.
    let target = match find(&client, global, &target, Intent::Show, FAMILIES).await? {
        Some(found) => found,
        None => resolve(&client, global, target, Intent::Show, &[Family::Experiment]).await?,
    };
    if Family::Experiment.includes(&target) {
        return until_interrupted(Box::pin(trials::logs(&client, global, &target.name, args)))
            .await;
    }
    if Family::Service.includes(&target) {
        return until_interrupted(Box::pin(service::logs(&client, global, &target, args))).await;
    }
    if Family::Run.includes(&target) {
        return pipeline::logs::run(global, &args.for_run(target.name)?).await;
    }

    let Replica { job: target, name: replica, .. } = replica_of(&client, global, target).await?;
    let mut replicas = args.replicas.clone();
    replicas.extend(replica);

    let generation = match (args.generation, args.previous) {
        (Some(generation), _) => generation,
        (None, true) => match previous_generation(&client, &global.namespace, &target).await? {
            Some(generation) => generation,
            None => return print_replaced_run(&client, global, args, &target.name).await,
        },
        (None, false) => 0,
    };

    let Target { kind, name } = target;
    let job = api::Ref { kind, namespace: global.namespace.clone(), name, ..api::Ref::default() };
    print_job(&client, args, job, replicas, generation).await
}

/// Once one log is being printed, Ctrl-C no longer ends the process, so it must be awaited during
/// every other request too.
async fn until_interrupted(
    printing: impl Future<Output = Result<ExitCode, Failure>>,
) -> Result<ExitCode, Failure> {
    tokio::select! {
        printed = printing => printed,
        _ = tokio::signal::ctrl_c() => Ok(ExitCode::SUCCESS),
    }
}

async fn print_job(
    client: &Client,
    args: &Logs,
    job: api::Ref,
    replicas: Vec<String>,
    generation: u32,
) -> Result<ExitCode, Failure> {
    let request = api::LogsRequest {
        kind: job.kind,
        namespace: job.namespace,
        name: job.name,
        replicas,
        follow: args.follow,
        tail: args.tail,
        generation,
    };

    let formatter = LogFormatter::new(args.timestamps, None);
    if print(client, request, formatter).await? == Printed::Nothing {
        print_message("no output");
    }

    Ok(ExitCode::SUCCESS)
}

/// Prints the output of the run that the job has replaced.
async fn print_replaced_run(
    client: &Client,
    global: &Global,
    args: &Logs,
    name: &str,
) -> Result<ExitCode, Failure> {
    let label = format!("the run before {name}");
    if let Some(run) = runs::previous(client, global, name).await? {
        return print_earlier_run(client, args, &label, run).await;
    }

    // A log can outlast its record.
    match RunHistory::of(global, &global.namespace, name)?.last()? {
        Some(file) if RunNumber::split(name).1.is_none() => print_saved_log(args, &label, &file),
        _ => Err(Failure::not_found(format!("{name} was neither restarted nor run before"))),
    }
}

/// Prefers this machine's copy of the output, if there is one.
async fn print_earlier_run(
    client: &Client,
    args: &Logs,
    label: &str,
    run: Run,
) -> Result<ExitCode, Failure> {
    match (run.job, run.log) {
        (Some(job), log) if log.is_none() || selects_lines(args) => {
            print_job(client, args, job, args.replicas.clone(), 0).await
        }
        (_, Some(file)) => print_saved_log(args, label, &file),
        (_, None) => Err(Failure::not_found(format!("{label} has no output"))),
    }
}

/// Whether the options need more than a saved log has.
fn selects_lines(args: &Logs) -> bool {
    !args.replicas.is_empty() || args.tail.is_some() || args.timestamps
}

/// Prints the output of a run whose job is gone.
fn print_saved_log(args: &Logs, run_label: &str, file: &Path) -> Result<ExitCode, Failure> {
    if selects_lines(args) {
        let file = file.display();
        let message = format!("the job of {run_label} is gone; its whole output is in {file}");
        return Err(Failure::usage(message));
    }

    let failed = |error| muster_disk::unreadable(file, error);
    let mut log = File::open(file).map_err(failed)?;
    let mut buffer = vec![0; 64 << 10];
    loop {
        let length = log.read(&mut buffer).map_err(failed)?;
        if length == 0 || !write_stdout(&buffer[..length]) {
            break;
        }
    }
    Ok(ExitCode::SUCCESS)
}
