//! `muster-operator`: runs the jobs of Kubeflow's training kinds as pods of a Kubernetes cluster.
//!
//! The decisions are those of `muster-operator-core`. This crate watches, elects a leader and sends
//! requests, all on one thread.

mod api;
mod cache;
mod check;
mod controller;
mod crds;
mod dependents;
mod endpoints;
mod events;
mod execute;
mod lease;
mod metrics;
mod options;
mod queue;
mod round;
mod ssh_key;
mod watch;

use std::process::ExitCode;
use std::sync::Arc;

use clap::{Parser, Subcommand};
use muster_service::{LogFormat, Signals};
use thiserror::Error;

use crate::api::{Api, ApiError};
use crate::controller::Controller;
use crate::lease::Lease;
use crate::metrics::Metrics;
use crate::options::Options;

/// Runs PyTorchJobs, TrainJobs and Kubeflow's other training jobs on Kubernetes, as gangs that
/// start and restart together.
#[derive(Debug, Parser)]
#[command(name = "muster-operator", version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Say what is missing in the cluster, or in the operator's way.
    Check(Box<check::Arguments>),
    /// Print CustomResourceDefinitions that are compatible with Kubeflow's, for
    /// `kubectl apply --server-side -f -`.
    Crds(crds::Arguments),
    /// Print the ClusterTrainingRuntimes, which Kubeflow's SDK looks up.
    Runtimes,
}

/// Why the program cannot go on.
#[derive(Debug, Error)]
enum Error {
    #[error(
        "no cluster is configured; set KUBECONFIG, or run in a pod with a service account: {0}"
    )]
    Config(#[from] kube::config::InferConfigError),
    #[error("the cluster's configuration cannot be used: {0}")]
    Client(#[source] Box<kube::Error>),
    #[error("the API server cannot be asked: {0}")]
    Api(#[from] ApiError),
    #[error("cannot listen on {address}: {source}; choose another address with {flag}")]
    Listen { address: String, flag: &'static str, source: std::io::Error },
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

fn main() -> ExitCode {
    let Arguments { command, options } = Arguments::parse();
    let result = match command {
        Some(Command::Check(arguments)) => muster_service::block_on(check::run(&arguments)),
        Some(Command::Crds(arguments)) => return crds::print_definitions(&arguments),
        Some(Command::Runtimes) => return crds::print_runtimes(),
        None => muster_service::block_on(Box::pin(run(&options))),
    };
    result.map_err(Error::from).and_then(|result| result).unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
}

async fn run(options: &Options) -> Result<ExitCode, Error> {
    let filter = std::env::var("MUSTER_LOG").ok();
    let _telemetry = muster_service::init_telemetry(filter.as_deref(), LogFormat::Text);
    let mut signals = Signals::listen()?;
    let api = Api::connect(None).await?;
    let metrics = Arc::new(Metrics::new());
    let endpoints = endpoints::listen(options, &metrics).await?;

    let mut lease = options.leader_elect.then(|| Lease::new(&api, options));
    let lead = async {
        loop {
            if let Some(lease) = &mut lease {
                lease.acquire().await;
            }

            let loss = async {
                match &mut lease {
                    Some(lease) => lease.hold().await,
                    None => std::future::pending().await,
                }
            };

            metrics.set_leader(true);
            // Each term starts with empty caches, since another operator may have acted meanwhile.
            let controller = Controller::new(&api, options, &metrics);
            tokio::select! {
                biased;
                () = loss => {}
                () = Box::pin(controller.run()) => {}
            }

            metrics.set_leader(false);
        }
    };

    tokio::select! {
        signal = signals.next() => tracing::info!("stopping after {signal}; the pods run on"),
        () = endpoints => {}
        () = lead => {}
    }

    if let Some(lease) = &mut lease {
        lease.release().await;
    }
    Ok(ExitCode::SUCCESS)
}
