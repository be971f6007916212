//! `muster logs` for an experiment.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use muster_client::{Client, api};
use muster_kinds::ResourceStatus as _;
use muster_kinds::experiments::{EXPERIMENTS, ExperimentStatus};
use tokio::task::JoinSet;

use super::args::Logs;
use crate::args::Global;
use crate::cluster::objects::parse;
use crate::commands::experiment::results::Results;
use crate::exit::Failure;
use crate::jobs::log_stream::{self, Printed};
use crate::output::{LogFormatter, counted, print_message};
use crate::target::{Target, get_request};

/// How often `muster logs --follow` looks for new trials.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Prints the logs of the trials, and reports those that it could not read.
struct Readers<'a> {
    client: &'a Client,
    namespace: &'a str,
    args: &'a Logs,
    running: JoinSet<(String, Result<Printed, Failure>)>,
    has_output: bool,
    unread: usize,
}

/// Prints the logs of an experiment's trials, in the order in which they were started.
pub(super) async fn logs(
    client: &Client,
    global: &Global,
    name: &str,
    args: &Logs,
) -> Result<ExitCode, Failure> {
    let namespace = &global.namespace;
    let running = JoinSet::new();
    let mut readers = Readers { client, namespace, args, running, has_output: false, unread: 0 };
    let mut seen = BTreeSet::new();
    let mut without_job = 0;
    loop {
        let experiment = parse(&client.get(get_request(EXPERIMENTS, namespace, name)).await?)?;
        let is_last = !args.follow || ExperimentStatus::of(&experiment)?.is_completed();
        for trial in &Results::fetch(client, &experiment).await?.trials {
            if seen.contains(&trial.name) {
                continue;
            }
            let has_job = readers.start(&trial.name).await?;
            let has_ended = trial.status.completion_time.is_some();
            // A new trial may not have its job yet.
            if has_job || has_ended {
                seen.insert(trial.name.clone());
                without_job += usize::from(!has_job);
            }
            // Without --follow, each log is printed whole before the next.
            if !args.follow && readers.wait().await == Printed::Interrupted {
                return Ok(ExitCode::SUCCESS);
            }
        }

        if is_last {
            break;
        }
        let next_poll = tokio::time::sleep(POLL_INTERVAL);
        tokio::select! {
            () = next_poll => {}
            () = readers.interrupted() => return Ok(ExitCode::SUCCESS),
        }
    }
    if readers.wait().await == Printed::Interrupted {
        return Ok(ExitCode::SUCCESS);
    }

    if without_job > 0 {
        print_message(format!(
            "no log was kept of {}; all trials keep theirs under `muster search`, or with \
             trialTemplate.retain",
            counted(without_job, "trial")
        ));
    } else if !readers.has_output && readers.unread == 0 {
        print_message("no output");
    }
    if readers.unread > 0 {
        let message = format!("{name}: {} could not be read", counted(readers.unread, "log"));
        return Err(Failure::not_found(message));
    }
    Ok(ExitCode::SUCCESS)
}

impl Readers<'_> {
    /// Starts to print the log of a trial. Returns whether the trial has a job.
    async fn start(&mut self, trial: &str) -> Result<bool, Failure> {
        let Self { client, namespace, args, .. } = *self;
        match client.get(get_request("", namespace, trial)).await {
            Err(error) if error.is_not_found() => return Ok(false),
            job => job?,
        };

        let mut generation = args.generation.unwrap_or(0);
        if args.previous {
            let job = Target { kind: String::new(), name: trial.to_owned() };
            match log_stream::previous_generation(client, namespace, &job).await? {
                Some(previous) => generation = previous,
                None => return Ok(true),
            }
        }

        let request = api::LogsRequest {
            kind: String::new(),
            namespace: namespace.to_owned(),
            name: trial.to_owned(),
            replicas: args.replicas.clone(),
            follow: args.follow,
            tail: args.tail,
            generation,
        };
        let formatter = LogFormatter::new(args.timestamps, Some(trial.to_owned()));
        let client = client.clone();
        let trial = trial.to_owned();
        self.running
            .spawn(async move { (trial, log_stream::print(&client, request, formatter).await) });
        Ok(true)
    }

    /// Waits until all logs are printed, or one is interrupted.
    async fn wait(&mut self) -> Printed {
        while let Some(joined) = self.running.join_next().await {
            match joined {
                Ok((_, Ok(Printed::Interrupted))) => return Printed::Interrupted,
                Ok((_, Ok(printed))) => self.has_output |= printed == Printed::All,
                Ok((trial, Err(failure))) => {
                    print_message(format!("warning: {trial}: {failure}"));
                    self.unread += 1;
                }
                Err(_) => self.unread += 1,
            }
        }
        Printed::All
    }

    /// Returns only if a log is interrupted.
    async fn interrupted(&mut self) {
        if self.wait().await != Printed::Interrupted {
            std::future::pending::<()>().await;
        }
    }
}
