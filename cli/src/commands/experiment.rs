//! `muster experiment`, and the output of `muster describe` for experiments.

mod drawing;
mod export;
mod front;
mod metrics;
mod page;
mod results;
mod summary;

use std::fs;
use std::io;
use std::process::ExitCode;

use muster_client::api;
use muster_katib::TrialMetrics;
use tokio::net::TcpListener;

use crate::args::{ExportExperiment, ExportFormat, Format, Global, Plot, ServeExperiments};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{line, print_message, print_value};

pub(super) use front::show_front;
pub(super) use metrics::show as show_metrics;
pub(super) use results::Results;
pub(super) use summary::show;

async fn fetch(global: &Global, name: &str) -> Result<Results, Failure> {
    let client = connect(global)?;
    let request = api::GetRequest {
        kind: "experiments".into(),
        namespace: global.namespace.clone(),
        name: name.to_owned(),
    };
    let found = client.get(request).await?;
    Results::fetch(&client, &serde_json::from_slice(&found.json).unwrap_or_default()).await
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
