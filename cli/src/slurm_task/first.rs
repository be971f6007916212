//! The first task of a Slurm job's step, which runs the coordinator and decides when runs stop.

use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs as _, UdpSocket};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use muster_agent::agent::Access;
use muster_client::{Client, api};
use muster_commands::connect::directory_client;
use muster_commands::daemon::{Endpoint, host};
use muster_commands::exit::Failure;
use muster_commands::slurm::messages::{FromTask, JOIN_TOKEN_FILE};
use muster_commands::slurm::not_started;
use muster_commands::slurm::stop::{self, Watchdog};
use muster_coordinator::{Config, Coordinator, SMALL_SEGMENT_BYTES};
use muster_model::AllocationEnd;
use muster_service::{Readiness, Signals, Supervisor};
use muster_slurm::{Allocation, Attempt, Stage, step};
use tracing::{info, warn};

use super::directory::{finish, keep_summaries};
use super::{Task, report};
use crate::startup::coordinator::{config, endpoint, start_failure};
use crate::startup::node_options::Membership;
use crate::startup::supervision::supervise_work;

/// How long the other nodes may take to join.
const JOIN_TOKEN_LIFETIME: Duration = Duration::from_secs(600);
/// How long commands get to print the last lines of the runs that SIGTERM has stopped.
const FAREWELL_DELAY: Duration = Duration::from_secs(2);

pub(super) async fn run(task: &Task, mut signals: Signals) -> Result<ExitCode, Failure> {
    let directory = &task.directory;
    let data = &directory.path;
    let attempt = directory.attempt()?.ok_or_else(|| not_started("it has no recorded attempt"))?;
    let allocation = Allocation::of_process().map_err(not_started)?;
    let allocation = allocation.ok_or_else(|| not_started("its task has no SLURM_JOB_ID"))?;
    host::record(data);

    let address = own_address(attempt.nodes)?;
    let options = task.options(address)?;
    let supervisor = Supervisor::new();
    let config = config(data.clone(), &options.listeners);
    let coordinator =
        Coordinator::bind(Config { segment_bytes: SMALL_SEGMENT_BYTES, ..config }).await;
    let coordinator = coordinator.map_err(|error| start_failure(&error))?;
    let endpoint = endpoint(&coordinator.addresses()?, None);
    let started = coordinator.start(supervisor.tasks(), &Readiness::default()).await;
    let started = started.map_err(|error| start_failure(&error))?;
    let client = directory_client(data, &endpoint)?;

    // An agent would otherwise start the runs again, whether or not the script still asks for them.
    if attempt.stage == Stage::Starting {
        stop::suspend_all(&client, AllocationEnd::Requeued).await?;
        stop::limit_nodes(&client, attempt.nodes).await?;
        directory.record(&Attempt { stage: Stage::Running, ..attempt.clone() })?;
    }
    endpoint.publish(data)?;

    let certifier = started.certifier().ok_or_else(|| not_started("it has no authority"))?;
    let access = Access::InProcess(Arc::new(move |subject| Ok(certifier.certify(subject)?)));
    let coordinator = endpoint.grpc.clone();
    let membership =
        Membership { coordinator: coordinator.clone(), access, address: Some(address) };
    // This node registers first, so that it is preferred, as it is by the script.
    task.start_agent(&options.node, membership, &supervisor).await?;
    if attempt.nodes > 1 {
        let token = join_token(&client, attempt.nodes - 1).await?;
        muster_trust::write_private(&data.join(JOIN_TOKEN_FILE), &token).map_err(not_started)?;
        report(&FromTask::Listening { coordinator });
    }

    let work = async {
        let watchdog = Watchdog::new(allocation, directory.clone(), attempt.clone());
        tokio::select! {
            never = watchdog.run(&client, &task.time_limit) => never,
            signal = signals.next() => info!(signal, "saving the runs"),
        }
        // A full home must not prevent a save to another disk.
        if let Err(error) = directory.record(&Attempt { stage: Stage::Terminated, ..attempt }) {
            warn!(%error, "the script's next command may not learn that the job is ending");
        }
        let had_runs = stop::suspend_all(&client, AllocationEnd::Terminated).await?;
        stop::wait_until_saved(&client).await?;
        if had_runs {
            tokio::time::sleep(FAREWELL_DELAY).await;
        }
        Endpoint::withdraw(data);
        Ok(())
    };
    let recorded_work = async {
        tokio::select! {
            result = work => result,
            never = keep_summaries(directory, started.overview()) => never,
        }
    };
    let result = Box::pin(supervise_work(supervisor, recorded_work)).await;
    finish(directory, &started.overview());
    result
}

async fn join_token(client: &Client, uses: u32) -> Result<String, Failure> {
    let join = api::JoinPurpose { role: "agent".to_owned(), uses };
    let purpose = Some(api::create_token_request::Purpose::Join(join));
    let ttl_s = JOIN_TOKEN_LIFETIME.as_secs();
    Ok(client
        .create_token(api::CreateTokenRequest { ttl_s, purpose, seed: Vec::new() })
        .await?
        .token)
}

/// Returns an address of this machine at which the other nodes and the login node reach it.
fn own_address(nodes: u32) -> Result<IpAddr, Failure> {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let names = step::node_name().into_iter().chain([host.clone()]);
    let resolved = names.filter_map(|name| (name, 0).to_socket_addrs().ok()).flatten();
    let routed = step::launch_address().and_then(|peer| {
        // Connecting a datagram socket sends nothing, and only chooses the route.
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
        socket.connect((peer, 1)).ok()?;
        socket.local_addr().ok()
    });

    let mut candidates: Vec<_> = resolved.chain(routed).collect();
    candidates.sort_by_key(std::net::SocketAddr::is_ipv6);
    let is_usable = |ip: &IpAddr| !ip.is_loopback() && UdpSocket::bind((*ip, 0)).is_ok();
    match candidates.iter().map(std::net::SocketAddr::ip).find(is_usable) {
        Some(address) => Ok(address),
        None if nodes == 1 => Ok(Ipv4Addr::LOCALHOST.into()),
        None => Err(not_started(format!(
            "the name {host} has no address that other nodes can reach; ask the site to correct it"
        ))),
    }
}
