//! `muster up`: a coordinator and an agent in one process.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use muster_agent::agent::{Access, Agent};
use muster_coordinator::Coordinator;
use muster_model::ErrorCode;
use muster_service::{Readiness, Signals, Stopped, Supervisor};
use tracing::{error, info};

use super::coordinator::{config, endpoint, failed, start_logging};
use super::node_options::{Membership, agent_config};
use crate::args::{Global, Up};
use crate::connect::data_dir;
use crate::daemon::{self, Endpoint, Locked};
use crate::exit::Failure;
use crate::output::say;

/// How long a graceful shutdown may take.
const GRACE: Duration = Duration::from_secs(10);

pub(super) fn run(global: &Global, args: &Up) -> Result<ExitCode, Failure> {
    let data = data_dir(global)?;
    if args.detach {
        return detach(global, args, &data);
    }
    if args.background {
        daemon::leave_session();
    }
    daemon::make_private(&data).map_err(|error| {
        Failure::unreachable(ErrorCode::DATA_DIR_UNUSABLE, format!("{}: {error}", data.display()))
    })?;
    // Until the end of the process: whoever waits for the lock may start the next daemon.
    let _lock = match daemon::lock(&data)? {
        Locked::Ours(lock) => lock,
        Locked::Other(endpoint) => return already_running(&endpoint, args),
    };
    let _telemetry = start_logging(global);
    run_daemon(async {
        let signals = Signals::listen()?;
        let supervisor = Supervisor::new();
        let readiness = Readiness::default();
        let coordinator = Coordinator::bind(config(data.clone(), &args.listeners))
            .await
            .map_err(|e| failed(&e))?;
        let addresses = coordinator.addresses()?;
        let started =
            coordinator.start(supervisor.tasks(), &readiness).await.map_err(|e| failed(&e))?;
        let endpoint = Endpoint {
            arguments: own_arguments(),
            ..endpoint(&addresses, args.listeners.advertise.as_deref())
        };
        let access = match (started.certifier(), addresses.token) {
            (Some(certifier), _) => {
                Access::Here(Arc::new(move |subject| Ok(certifier.certify(subject)?)))
            }
            (None, token) => Access::OwnersToken(token.unwrap_or_default()),
        };
        let address = Some(addresses.grpc.ip()).filter(|address| !address.is_unspecified());
        let target = Membership { coordinator: endpoint.grpc.clone(), access, address };
        let agent_config = agent_config(&data, &args.node, target)?;
        let agent = Agent::open(agent_config, supervisor.tasks().clone())
            .await
            .map_err(|error| super::agent::failed(&error))?;
        supervisor.tasks().spawn(super::agent::AGENT, async move {
            agent.run().await.map(|never| match never {})
        });
        endpoint.publish(&data)?;
        if args.background {
            daemon::say_ready()?;
        } else {
            announce(&endpoint, &data, "Ctrl-C to stop");
        }
        // From then on, clients must not find a daemon that is about to stop.
        let withdraw = || Endpoint::withdraw(&data);
        let idle = started.idle(args.exit_when_idle);
        supervise_until(supervisor, signals, idle, withdraw).await
    })
}

fn announce(endpoint: &Endpoint, data: &std::path::Path, stop: &str) {
    say(format!("muster is up (pid {}): coordinator and agent on this machine", endpoint.pid));
    say(format!("  data     {}", data.display()));
    say(format!("  gRPC     {}", endpoint.grpc));
    say(format!("  HTTP     {}/healthz /readyz /metrics", endpoint.http));
    say("  web      muster web");
    say(format!("  next     muster run FILE, or {stop} (running jobs go on all the same)"));
}

fn already_running(endpoint: &Endpoint, args: &Up) -> Result<ExitCode, Failure> {
    if args.background {
        daemon::say_ready()?;
        return Ok(ExitCode::SUCCESS);
    }
    say(format!("muster is already up (pid {}), gRPC {}", endpoint.pid, endpoint.grpc));
    if own_arguments().iter().any(|argument| !endpoint.arguments.contains(argument)) {
        say("it keeps its options; to change them, use `muster down` first");
    }
    Ok(ExitCode::SUCCESS)
}

/// What follows `up` on the command line, but for how it runs.
fn own_arguments() -> Vec<String> {
    let all = std::env::args().skip_while(|argument| argument != "up").skip(1);
    let mut own: Vec<String> = all.filter(|one| one != "--detach" && one != "-d").collect();
    if own.first().is_some_and(|first| first == "--background") {
        // `daemon::background` has added this, and the data directory.
        own.drain(..3);
    }
    own
}

fn detach(global: &Global, args: &Up, data: &std::path::Path) -> Result<ExitCode, Failure> {
    if let Some(endpoint) = Endpoint::of_answering(data) {
        return already_running(&endpoint, args);
    }
    let endpoint = daemon::background(global, data, &own_arguments())?;
    announce(&endpoint, data, "`muster down` to stop");
    Ok(ExitCode::SUCCESS)
}

/// Runs a daemon, with the highest possible limit of open files. Two workers, so that one blocked task does not delay all
/// others.
pub(super) fn run_daemon<T>(
    daemon: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    muster_service::raise_open_files();
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(2).enable_all().build()?;
    let result = runtime.block_on(daemon);
    // What still blocks ends with the process.
    runtime.shutdown_background();
    result
}

/// Runs until there is a signal or an essential task fails, then shuts down gracefully. A second signal stops it at once.
pub(super) async fn supervise(
    supervisor: Supervisor,
    signals: Signals,
    idle: impl Future<Output = ()>,
) -> Result<ExitCode, Failure> {
    supervise_until(supervisor, signals, idle, || ()).await
}

/// As [`supervise`]; calls `stopping` before it shuts down.
pub(super) async fn supervise_until(
    mut supervisor: Supervisor,
    mut signals: Signals,
    idle: impl Future<Output = ()>,
    stopping: impl FnOnce(),
) -> Result<ExitCode, Failure> {
    let stopped = tokio::select! {
        () = idle => {
            info!("stopping: idle");
            Stopped::Asked
        }
        signal = signals.next() => {
            info!(signal, "stopping");
            Stopped::Asked
        }
        failed = supervisor.failed() => failed,
    };
    stopping();
    tokio::select! {
        _ = supervisor.stop(GRACE) => {}
        signal = signals.next() => {
            info!(signal, "stopping at once");
            return Ok(ExitCode::FAILURE);
        }
    }
    match stopped {
        Stopped::Asked => Ok(ExitCode::SUCCESS),
        Stopped::TaskEnded { .. } => {
            error!("{stopped}");
            Err(Failure::unreachable(
                ErrorCode::DAEMON_STOPPED,
                format!("the daemon has stopped: {stopped}"),
            ))
        }
    }
}
