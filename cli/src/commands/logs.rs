//! `muster logs`

pub(crate) mod args;
mod service;
mod trials;

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::process::ExitCode;

use muster_client::api;
use muster_model::ErrorCode;

use self::args::Logs;
use super::pipeline;
use crate::args::Global;
use crate::connect::connect;
use crate::exit::Failure;
use crate::jobs::log_stream::{Printed, previous_generation, print};
use crate::output::{LogFormatter, print_message, write_stdout};
use crate::resolve::{Family, Intent, Replica, find, replica_of, resolve};
use crate::runs::history::RunHistory;
use crate::runs::{self, LastRun};
use crate::target::Target;

/// What has logs.
const FAMILIES: &[Family] =
    &[Family::Job, Family::Service, Family::Notebook, Family::Replica, Family::Run];

pub(super) async fn run(global: &Global, args: &Logs) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let target = match &args.job {
        Some(job) => Target::parse(job),
        None => match runs::last(&client, global).await? {
            LastRun::Job(job) => Target { kind: job.kind, name: job.name },
            LastRun::File(file) => return print_saved_log(args, "the last run", &file),
        },
    };
    // An experiment counts only if nothing else has the name.
    let target = match find(&client, global, &target, Intent::Show, FAMILIES).await? {
        Some(found) => found,
        None => resolve(&client, global, target, Intent::Show, &[Family::Experiment]).await?,
    };
    if Family::Experiment.includes(&target) {
        return Box::pin(trials::logs(&client, global, &target.name, args)).await;
    }
    if Family::Service.includes(&target) {
        return service::logs(&client, global, &target, args).await;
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
            None => return print_replaced_run(global, args, &target.name),
        },
        (None, false) => 0,
    };

    let request = api::LogsRequest {
        kind: target.kind,
        namespace: global.namespace.clone(),
        name: target.name,
        replicas,
        follow: args.follow,
        tail: args.tail,
        generation,
    };

    let formatter = LogFormatter::new(args.timestamps, None);
    if print(&client, request, formatter).await? == Printed::Nothing {
        print_message("no output");
    }

    Ok(ExitCode::SUCCESS)
}

/// Prints the output of the run that the job has replaced.
fn print_replaced_run(global: &Global, args: &Logs, name: &str) -> Result<ExitCode, Failure> {
    match RunHistory::of(global, &global.namespace, name)?.last()? {
        Some(file) => print_saved_log(args, &format!("the run before {name}"), &file),
        None => {
            let message = format!("{name} was neither restarted nor run before");
            Err(Failure::refused(ErrorCode::NOT_FOUND, message))
        }
    }
}

/// Prints the output of a run whose job is gone.
fn print_saved_log(args: &Logs, run_label: &str, file: &Path) -> Result<ExitCode, Failure> {
    if !args.replicas.is_empty() || args.tail.is_some() || args.timestamps {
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
