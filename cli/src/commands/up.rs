//! `muster up`: a coordinator and an agent in one process.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use muster_agent::agent::{Access, Agent, take_over_node};
use muster_coordinator::Coordinator;
use muster_model::ErrorCode;
use muster_service::{Readiness, Signals, Stopped, Supervisor};
use tracing::{error, info};

use super::coordinator::{config, endpoint, start_failure, start_logging};
use super::node_options::{Membership, agent_config};
use crate::args::{Global, Up};
use crate::connect::data_dir;
use crate::daemon::{self, Endpoint, Locked};
use crate::exit::Failure;
use crate::output::print_message;

/// How long a graceful shutdown may take.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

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

    // Held until the process exits, because a process that waits for the lock may start the next
    // daemon.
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
            .map_err(|e| start_failure(&e))?;
        let addresses = coordinator.addresses()?;
        let started = coordinator
            .start(supervisor.tasks(), &readiness)
            .await
            .map_err(|e| start_failure(&e))?;

        let endpoint = Endpoint {
            arguments: up_arguments(),
            ..endpoint(&addresses, args.listeners.advertise.as_deref())
        };

        let access = match (started.certifier(), addresses.token) {
            (Some(certifier), _) => {
                Access::InProcess(Arc::new(move |subject| Ok(certifier.certify(subject)?)))
            }
            (None, token) => Access::OwnersToken(token.unwrap_or_default()),
        };

        let address = Some(addresses.grpc.ip()).filter(|address| !address.is_unspecified());
        let membership = Membership { coordinator: endpoint.grpc.clone(), access, address };
        let agent_config = agent_config(&data, &args.node, membership)?;

        // A restored state has this machine's node, but not the identity of its agent.
        let name = &agent_config.node_name;
        if let Some(agent) = started.agent_of_node(name.as_str())
            && !take_over_node(&agent_config.data, &agent)?
        {
            return Err(Failure::usage(format!(
                "the node {name} belongs to another agent; choose another --node-name, or start \
                 `muster coordinator` and free the name with `muster nodes remove {name}`"
            )));
        }

        let agent = Agent::open(agent_config, supervisor.tasks().clone())
            .await
            .map_err(|error| super::agent::start_failure(&error))?;
        supervisor.tasks().spawn(super::agent::AGENT_TASK, async move {
            agent.run().await.map(|never| match never {})
        });
        endpoint.publish(&data)?;
        if args.background {
            daemon::notify_ready()?;
        } else {
            announce(&endpoint, &data, "Ctrl-C to stop");
        }

        // Once shutdown begins, clients must no longer find this daemon.
        let withdraw = || Endpoint::withdraw(&data);
        let idle = started.idle(args.exit_when_idle);
        supervise_until(supervisor, signals, idle, withdraw).await
    })
}

fn announce(endpoint: &Endpoint, data: &std::path::Path, stop: &str) {
    print_message(format!(
        "muster is up (pid {}): coordinator and agent on this machine",
        endpoint.pid
    ));
    print_message(format!("  data     {}", data.display()));
    print_message(format!("  gRPC     {}", endpoint.grpc));
    print_message(format!("  HTTP     {}/healthz /readyz /metrics", endpoint.http));
    print_message(format!("  gateway  {}", endpoint.gateway));
    print_message("  web      muster web");
    print_message(format!("  next     muster run FILE, or {stop} (running jobs continue)"));
}

fn already_running(endpoint: &Endpoint, args: &Up) -> Result<ExitCode, Failure> {
    if args.background {
        daemon::notify_ready()?;
        return Ok(ExitCode::SUCCESS);
    }
    print_message(format!("muster is already up (pid {}), gRPC {}", endpoint.pid, endpoint.grpc));
    if up_arguments().iter().any(|argument| !endpoint.arguments.contains(argument)) {
        print_message("it keeps its options; to change them, use `muster down` first");
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the arguments after `up`, without the data directory and those that only choose
/// foreground or background.
fn up_arguments() -> Vec<String> {
    let mut after_up = std::env::args().skip_while(|argument| argument != "up").skip(1);
    let mut arguments = Vec::new();
    while let Some(argument) = after_up.next() {
        match &*argument {
            "--detach" | "-d" | "--background" => {}
            "--data-dir" => drop(after_up.next()),
            _ if argument.starts_with("--data-dir=") => {}
            _ => arguments.push(argument),
        }
    }
    arguments
}

fn detach(global: &Global, args: &Up, data: &std::path::Path) -> Result<ExitCode, Failure> {
    if let Some(endpoint) = Endpoint::find_responding(data) {
        return already_running(&endpoint, args);
    }
    let endpoint = daemon::background(global, data, &up_arguments())?;
    announce(&endpoint, data, "`muster down` to stop");
    Ok(ExitCode::SUCCESS)
}

/// Runs a daemon, with the highest possible limit of open files. Two workers, so that one blocked
/// task does not delay all others.
pub(super) fn run_daemon<T>(
    daemon: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    muster_service::raise_open_files();
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.on_thread_park(crate::allocator::release_unused_memory);
    let runtime = builder.worker_threads(2).enable_all().build()?;
    let result = runtime.block_on(daemon);
    // Do not wait for blocking tasks; they end with the process.
    runtime.shutdown_background();
    result
}

/// Runs until there is a signal or an essential task fails, then shuts down gracefully. A second
/// signal stops it at once.
pub(super) async fn supervise(
    supervisor: Supervisor,
    signals: Signals,
    idle: impl Future<Output = ()>,
) -> Result<ExitCode, Failure> {
    supervise_until(supervisor, signals, idle, || ()).await
}

/// Like [`supervise`], but calls `stopping` before it shuts down.
pub(super) async fn supervise_until(
    mut supervisor: Supervisor,
    mut signals: Signals,
    idle: impl Future<Output = ()>,
    stopping: impl FnOnce(),
) -> Result<ExitCode, Failure> {
    let stopped = tokio::select! {
        () = idle => {
            info!("stopping: idle");
            Stopped::Requested
        }
        signal = signals.next() => {
            info!(signal, "stopping");
            Stopped::Requested
        }
        failed = supervisor.failed() => failed,
    };

    stopping();
    tokio::select! {
        _ = supervisor.stop(SHUTDOWN_TIMEOUT) => {}
        signal = signals.next() => {
            info!(signal, "stopping at once");
            return Ok(ExitCode::FAILURE);
        }
    }

    match stopped {
        Stopped::Requested => Ok(ExitCode::SUCCESS),
        Stopped::TaskEnded { .. } => {
            error!("{stopped}");
            Err(Failure::unreachable(
                ErrorCode::DAEMON_STOPPED,
                format!("the daemon has stopped: {stopped}"),
            ))
        }
    }
}
