//! `muster slurm-reader`: serves the runs of a Slurm job that has ended to one command.
//!
//! It runs a passive coordinator on a private copy of the job's state, and a file server for each
//! node. It removes the copy and exits when its standard input closes, which also happens when the
//! command is killed.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use muster_agent::agent::FileServer;
use muster_commands::exit::Failure;
use muster_commands::node_paths::AGENT_DIRECTORY;
use muster_commands::slurm::login::reader::{self, Address, Request};
use muster_coordinator::{Config, Coordinator, GatewayConfig, SMALL_SEGMENT_BYTES};
use muster_model::ErrorCode;
use muster_service::{OnEnd, OnStop, Readiness, Signals, Supervisor, TaskKind, Tasks};
use muster_slurm::JobDirectory;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::startup::coordinator::{endpoint, start_failure};
use crate::startup::supervision::run_daemon;

const FILE_SERVER_TASK: TaskKind =
    TaskKind { name: "file-server", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// File servers send no heartbeats, so their lease must outlast any command.
const FILE_SERVER_LEASE: Duration = Duration::from_secs(30 * 86_400);
/// How long the nodes may take to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait until the ranks that Slurm has killed count as stopped. Those of a node whose
/// directory is gone never do.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the removal of the copy is tried, because the coordinator may still add a file.
const REMOVAL_ATTEMPTS: usize = 10;

pub(crate) fn run() -> Result<ExitCode, Failure> {
    let request = Request::read()?;
    let scratch = reader::create_private_directory()?;
    let result = match request {
        Request::Serve(directory) => run_daemon(serve(directory, &scratch)),
        Request::Compare(runs) => muster_coordinator::compare_across(runs, &scratch)
            .map_err(unreadable)
            .and_then(|comparison| reader::reply(&comparison)),
    };

    for _ in 0..REMOVAL_ATTEMPTS {
        if std::fs::remove_dir_all(&scratch).is_ok() {
            break;
        }
    }
    result.map(|()| ExitCode::SUCCESS)
}

fn unreadable(error: muster_coordinator::FilesError) -> Failure {
    Failure::unreachable(ErrorCode::STATE_UNUSABLE, format!("the runs cannot be read: {error}"))
}

async fn serve(path: PathBuf, scratch: &Path) -> Result<(), Failure> {
    let directory = JobDirectory::at(path)
        .ok_or_else(|| Failure::usage("the request names no directory of a Slurm job"))?;
    let mut signals = Signals::listen()?;
    let (open, closed) = oneshot::channel::<()>();
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        drop(open);
    });

    let supervisor = Supervisor::new();
    let serving = async {
        reader::reply(&start(&directory, scratch, supervisor.tasks()).await?)?;
        std::future::pending().await
    };
    tokio::select! {
        failed = serving => failed,
        _ = closed => Ok(()),
        _ = signals.next() => Ok(()),
    }
}

async fn start(
    directory: &JobDirectory,
    scratch: &Path,
    tasks: &Tasks,
) -> Result<Address, Failure> {
    muster_coordinator::copy_for_reading(&directory.path, scratch).map_err(unreadable)?;
    let any_port = ([127, 0, 0, 1], 0).into();
    let config = Config {
        grpc: any_port,
        http: any_port,
        gateway: GatewayConfig { listen: Some(any_port), ..GatewayConfig::default() },
        lease: FILE_SERVER_LEASE,
        metrics_require_token: true,
        is_passive: true,
        segment_bytes: SMALL_SEGMENT_BYTES,
        ..Config::new(scratch.to_owned())
    };
    let coordinator = Coordinator::bind(config).await.map_err(|error| start_failure(&error))?;
    let addresses = coordinator.addresses()?;
    let started = coordinator.start(tasks, &Readiness::default()).await;
    let mut overview = started.map_err(|error| start_failure(&error))?.overview();

    let address = Address { data: scratch.to_owned(), server: endpoint(&addresses, None).grpc };
    let token = addresses.token.expect("a coordinator on loopback has a token");
    // Otherwise the loss of their ranks would count as a failure.
    reader::suspend_unfinished(&address.server, &token).await?;

    let mut connections = Vec::new();
    for node in directory.existing_nodes()? {
        let server = FileServer::open(&node.join(AGENT_DIRECTORY), &address.server, &token, tasks);
        if let Some(server) =
            server.map_err(|error| crate::startup::agent::start_failure(&error))?
        {
            connections.push(server.connected());
            tasks.spawn(FILE_SERVER_TASK, server.run());
        }
    }
    for connected in connections {
        timeout(CONNECT_TIMEOUT, connected).await.map_err(|_| {
            let message = format!("the nodes in {} cannot be read", directory.path.display());
            Failure::unreachable(ErrorCode::AGENT_START_FAILED, message)
        })?;
    }

    let stopped = async {
        while overview.has_ranks() {
            overview.changed().await;
        }
    };
    let _ = timeout(STOP_TIMEOUT, stopped).await;
    Ok(address)
}
