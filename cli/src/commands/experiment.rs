//! `muster experiment`, and the output of `muster describe` for experiments.

mod drawing;
mod export;
pub(crate) mod front;
pub(crate) mod metrics;
mod page;
pub(crate) mod results;
pub(crate) mod summary;

use std::path::PathBuf;
use std::process::ExitCode;
use std::{fs, io};

use clap::{Args, Subcommand, ValueEnum};
use muster_katib::TrialMetrics;
use tokio::net::TcpListener;

use self::results::Results;
use crate::args::{Format, Global};
use crate::connect::connect;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::{line, print_message, print_value};
use crate::target::get_request;

/// `muster experiment`
#[derive(Debug, Subcommand)]
pub(crate) enum ExperimentCommand {
    /// Write an HTML page with an experiment's plots: history, parallel coordinates, slices and
    /// importance.
    Plot(Plot),
    /// Print the parameters and metrics of all trials of an experiment.
    Export(ExportExperiment),
    /// Serve Katib's gRPC APIs: suggestions from Muster's algorithms, and the metrics of trials.
    Serve(ServeExperiments),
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

async fn fetch(global: &Global, name: &str) -> Result<Results, Failure> {
    let client = connect(global)?;
    let request = get_request("experiments", &global.namespace, name);
    let found = client.get(request).await?;
    Results::fetch(&client, &decode(&found.json)?).await
}

/// Prints a row for each trial.
pub(super) async fn export(global: &Global, args: &ExportExperiment) -> Result<ExitCode, Failure> {
    let results = fetch(global, &args.experiment).await?;
    match args.output {
        ExportFormat::Csv => line(results.csv().trim_end_matches('\n')),
        ExportFormat::Json => print_value(&results.json(), Format::Json)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Writes the page with all plots.
pub(super) async fn plot(global: &Global, args: &Plot) -> Result<ExitCode, Failure> {
    let results = fetch(global, &args.experiment).await?;
    if results.measured().next().is_none() {
        let message = format!(
            "no trial of {} has reported its {} yet: there is nothing to plot",
            args.experiment, results.metric
        );
        return Err(io::Error::other(message).into());
    }
    let page = page::render(&results).map_err(io::Error::other)?;
    let file = args.output.clone().unwrap_or_else(|| format!("{}.html", args.experiment).into());
    fs::write(&file, page).map_err(|error| {
        io::Error::other(format!("{} cannot be written: {error}", file.display()))
    })?;
    print_message(format!("{} written", file.display()));
    Ok(ExitCode::SUCCESS)
}

/// Serves Katib's gRPC services until Ctrl-C.
pub(super) async fn serve(global: &Global, args: &ServeExperiments) -> Result<ExitCode, Failure> {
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
