//! `muster up`: a coordinator and an agent in one process.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use muster_agent::agent::{Access, Agent, take_over_node};
use muster_commands::args::Global;
use muster_commands::args::duration::seconds;
use muster_commands::connect::local_data_dir;
use muster_commands::daemon::{self, Endpoint, Locked, host};
use muster_commands::exit::Failure;
use muster_commands::node_paths::environments_root;
use muster_commands::output::print_message;
use muster_coordinator::{Coordinator, HTTP_PORT, Started};
use muster_model::ErrorCode;
use muster_service::{Readiness, Signals, Supervisor};
use tracing::warn;

use crate::startup::coordinator::endpoint;
use crate::startup::coordinator::{Listeners, config, start_failure};
use crate::startup::node_options::{Membership, Node, agent_config};
use crate::startup::supervision::{run_daemon, start_logging, supervise_until};

/// How long a daemon must be without work before it leaves its directory to another machine.
const HANDOVER_IDLE: Duration = Duration::from_secs(1);

/// `muster up`
#[derive(Debug, Clone, Args)]
pub(crate) struct Up {
    /// Run in the background; return once this machine's node has connected.
    #[arg(long, short)]
    pub(crate) detach: bool,
    /// Stop after this time without requests and running jobs: seconds, or with units, such as 15m.
    /// The next command starts Muster again.
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    pub(crate) exit_when_idle: Option<Duration>,
    /// Set when another muster process starts this one and waits for a message on standard output.
    #[arg(long, hide = true)]
    pub(crate) background: bool,
    /// Take free ports if the default ports are in use, as by another user's Muster.
    #[arg(long)]
    pub(crate) or_free_ports: bool,
    #[command(flatten)]
    pub(crate) listeners: Listeners,
    #[command(flatten)]
    pub(crate) node: Node,
}

pub(super) fn run(global: &Global, args: &Up) -> Result<ExitCode, Failure> {
    if args.detach {
        return host::start_in_directory(
            || local_data_dir(global),
            |data| detach(global, args, data),
        );
    }
    let data = local_data_dir(global)?;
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
        let coordinator = Coordinator::bind(config(data.clone(), &listeners(args, &data)))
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
        let agent_config =
            agent_config(&data, &args.node, membership, |agent| started.node_of_agent(agent))?;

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
            .map_err(|error| crate::startup::agent::start_failure(&error))?;
        let connected = agent.connected();
        let drained = daemon::drain::serve(&data, agent.drain())?;
        supervisor.tasks().spawn(crate::startup::agent::AGENT_TASK, async move {
            agent.run().await.map(|never| match never {})
        });
        endpoint.publish(&data)?;
        if !args.background {
            announce(&endpoint, &data, "Ctrl-C to stop");
        }

        // Once shutdown begins, clients must no longer find this daemon.
        let withdraw = || Endpoint::withdraw(&data);
        // The wait for the node is supervised too, so that a signal or a failed task ends it.
        let idle = async {
            if args.background
                && let Err(error) = daemon::notify_when(connected).await
            {
                warn!(%error, "the command that started this daemon has gone");
                return;
            }
            tokio::select! {
                () = until_idle(&started, args.exit_when_idle, &data) => {
                    if let Err(error) = daemon::idle::record(&data, &endpoint.arguments) {
                        warn!(%error, "only commands that submit work will start Muster again");
                    }
                }
                () = drained => {}
            }
        };
        supervise_until(supervisor, signals, idle, withdraw).await
    })
}

/// Waits until the daemon has been idle for `timeout`, or briefly while another machine asks for
/// its directory. Never returns without a timeout.
async fn until_idle(started: &Started, timeout: Option<Duration>, data: &std::path::Path) {
    let handover = async {
        loop {
            daemon::handover::requested(data).await;
            let idle = started.idle(Some(HANDOVER_IDLE));
            if tokio::time::timeout(3 * HANDOVER_IDLE, idle).await.is_ok() {
                return;
            }
        }
    };
    tokio::select! {
        () = started.idle(timeout) => {}
        () = handover, if timeout.is_some() => {}
    }
}

fn listeners(args: &Up, data: &std::path::Path) -> Listeners {
    let mut listeners = args.listeners.clone();
    let is_taken = |address: std::net::SocketAddr| {
        // After a reboot, this daemon may start before the program that the port belongs to.
        let marker = data.join(format!("port-{}.taken", address.port()));
        if TcpListener::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
            if let Err(error) = std::fs::write(&marker, "") {
                warn!(%error, "the taken port {address} cannot be recorded");
            }
            return true;
        }
        marker.exists()
    };
    if args.or_free_ports && is_taken(listeners.listen) {
        listeners.listen.set_port(0);
    }
    let http = listeners.http_listen.unwrap_or(([127, 0, 0, 1], HTTP_PORT).into());
    if args.or_free_ports && is_taken(http) {
        listeners.http_listen = Some((http.ip(), 0).into());
    }
    listeners
}

fn announce(endpoint: &Endpoint, data: &std::path::Path, stop: &str) {
    print_message(format!(
        "muster is up (pid {}): coordinator and agent on this machine",
        endpoint.pid
    ));
    print_message(format!("  data     {}", data.display()));
    let environments = environments_root(data);
    if !environments.starts_with(data) {
        print_message(format!(
            "  caches   {}, and images beside it (MUSTER_ENVIRONMENTS moves them)",
            environments.display()
        ));
    }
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
