//! `muster experiment`, and the output of `muster describe` for experiments.

pub(crate) mod control;
mod drawing;
mod export;
pub(crate) mod front;
pub(crate) mod metrics;
mod page;
pub(crate) mod queued;
pub(crate) mod results;
pub(crate) mod summary;

use std::path::PathBuf;
use std::process::ExitCode;
use std::{fs, io};

use clap::{Args, Subcommand, ValueEnum};
use muster_katib::TrialMetrics;
use muster_kinds::experiments::EXPERIMENTS;
use tokio::net::TcpListener;

use self::results::Results;
use super::get::{self, Get};
use super::suspend::Verb;
use crate::args::{Format, Global, Output};
use crate::connect::connect;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::{line, print_message, print_value};
use crate::resolve::{Family, Intent, name_in};
use crate::target::{Target, get_request};

/// `muster experiment`
#[derive(Debug, Subcommand)]
pub(crate) enum ExperimentCommand {
    /// List experiments.
    List(Get),
    /// Suspend the running trials, which frees their resources, and start no others.
    Suspend(NamedExperiment),
    /// Resume a suspended experiment.
    Resume(NamedExperiment),
    /// Stop an experiment permanently, and keep its results. Running trials are killed.
    Stop(NamedExperiment),
    /// Raise or lower the number of trials.
    Budget(Budget),
    /// Write an HTML page with an experiment's plots: history, parallel coordinates, slices and
    /// importance.
    Plot(Plot),
    /// Print the parameters and metrics of all trials of an experiment.
    Export(ExportExperiment),
    /// Serve Katib's gRPC APIs: suggestions from Muster's algorithms, and the metrics of trials.
    Serve(ServeExperiments),
}

/// The arguments of a command that acts on one experiment.
#[derive(Debug, Args)]
pub(crate) struct NamedExperiment {
    /// The name of the experiment.
    #[arg(value_name = "EXPERIMENT")]
    experiment: String,
    #[command(flatten)]
    output: Output,
}

/// `muster experiment budget`
#[derive(Debug, Args)]
pub(crate) struct Budget {
    #[command(flatten)]
    named: NamedExperiment,
    /// The maximum number of trials. If more have started, they finish, and the experiment ends.
    #[arg(
        long,
        value_name = "N",
        required_unless_present = "parallel",
        value_parser = clap::value_parser!(i32).range(1..),
    )]
    trials: Option<i32>,
    /// The number of parallel trials. If more are running, the newest are deleted.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    parallel: Option<i32>,
}

/// `muster experiment export`
#[derive(Debug, Args)]
pub(crate) struct ExportExperiment {
    /// The name of the experiment.
    #[arg(value_name = "EXPERIMENT")]
    pub(crate) experiment: String,
    /// The output format.
    #[arg(long, short, value_enum, default_value = "csv")]
    pub(crate) output: ExportFormat,
}

/// An output format of `muster experiment export`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ExportFormat {
    /// CSV, for spreadsheets.
    Csv,
    /// JSON, for scripts.
    Json,
}

/// `muster experiment serve`
#[derive(Debug, Args)]
pub(crate) struct ServeExperiments {
    /// The address to listen on. The APIs have no authentication, so only suggestions are served on
    /// addresses other than loopback.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:6789")]
    pub(crate) listen: std::net::SocketAddr,
}

/// `muster experiment plot`
#[derive(Debug, Args)]
pub(crate) struct Plot {
    /// The name of the experiment.
    #[arg(value_name = "EXPERIMENT")]
    pub(crate) experiment: String,
    /// The file to write. [default: EXPERIMENT.html]
    #[arg(long, short, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
}

pub(super) async fn run(global: &Global, command: ExperimentCommand) -> Result<ExitCode, Failure> {
    match command {
        ExperimentCommand::List(args) => get::run_for(global, EXPERIMENTS, args).await,
        ExperimentCommand::Suspend(args) => change(global, &args, Verb::Suspend).await,
        ExperimentCommand::Resume(args) => change(global, &args, Verb::Resume).await,
        ExperimentCommand::Stop(args) => change(global, &args, Verb::Stop).await,
        ExperimentCommand::Budget(args) => control::set_budget(global, &args).await,
        ExperimentCommand::Plot(args) => plot(global, &args).await,
        ExperimentCommand::Export(args) => export(global, &args).await,
        ExperimentCommand::Serve(args) => serve(global, &args).await,
    }
}

async fn change(global: &Global, args: &NamedExperiment, verb: Verb) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let name = name_in(&client, global, &args.experiment, Intent::Use, Family::Experiment).await?;
    control::change(&client, global, &name, verb, args.output.output).await
}

async fn fetch(global: &Global, name: &str) -> Result<Results, Failure> {
    let client = connect(global)?;
    let name = name_in(&client, global, name, Intent::Show, Family::Experiment).await?;
    let request = get_request("experiments", &global.namespace, &name);
    let found = client.get(request).await?;
    Results::fetch(&client, &decode(&found.json)?).await
}

/// Prints a row for each trial.
async fn export(global: &Global, args: &ExportExperiment) -> Result<ExitCode, Failure> {
    let results = fetch(global, &args.experiment).await?;
    match args.output {
        ExportFormat::Csv => line(results.csv().trim_end_matches('\n')),
        ExportFormat::Json => print_value(&results.json(), Format::Json)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Writes the page with all plots.
async fn plot(global: &Global, args: &Plot) -> Result<ExitCode, Failure> {
    let results = fetch(global, &args.experiment).await?;
    if results.measured().next().is_none() {
        let message = format!(
            "no trial of {} has reported its {} yet: there is nothing to plot",
            args.experiment, results.metric
        );
        return Err(io::Error::other(message).into());
    }
    let page = page::render(&results).map_err(io::Error::other)?;
    let name = Target::parse(&args.experiment).name;
    let file = args.output.clone().unwrap_or_else(|| format!("{name}.html").into());
    fs::write(&file, page).map_err(|error| {
        io::Error::other(format!("{} cannot be written: {error}", file.display()))
    })?;
    print_message(format!("{} written", file.display()));
    Ok(ExitCode::SUCCESS)
}

/// Serves Katib's gRPC services until Ctrl-C.
async fn serve(global: &Global, args: &ServeExperiments) -> Result<ExitCode, Failure> {
    let listen_error = |error: io::Error| {
        io::Error::new(error.kind(), format!("cannot listen on {}: {error}", args.listen))
    };
    let listener = TcpListener::bind(args.listen).await.map_err(listen_error)?;
    let address = listener.local_addr().map_err(listen_error)?;
    let metrics = if address.ip().is_loopback() {
        let client = connect(global)?;
        print_message(format!(
            "suggestions, early stopping and metrics of trials are served at {address}"
        ));
        Some(TrialMetrics { client, namespace: global.namespace.clone() })
    } else {
        print_message(format!(
            "suggestions are served at {address}, without authentication; early stopping and \
             metrics of trials are served only on loopback"
        ));
        None
    };
    let shutdown = async { drop(tokio::signal::ctrl_c().await) };
    muster_katib::serve(listener, metrics, shutdown).await.map_err(io::Error::other)?;
    Ok(ExitCode::SUCCESS)
}
