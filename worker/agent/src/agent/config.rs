//! Configuration of the agent.

use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_agent_core::FencingPromise;
use muster_images::Registries;
use muster_machine::{CgroupOptions, Overrides};
use muster_model::annotations::RuntimeChoice;
use muster_model::{NameError, NodeName};
use muster_trust::{Identity, JoinToken, Subject};
use thiserror::Error;

use super::environments::EnvironmentOptions;
use crate::runtime::{Inheritance, ShimCommand};

/// Why a configuration cannot be used.
#[derive(Debug, Error)]
pub enum Error {
    /// The node name is not a valid DNS name.
    #[error("node name: {0}; choose one with --node-name")]
    NodeName(#[from] NameError),
    /// The coordinator's address has no host.
    #[error("{0:?} is not a valid coordinator address; write it as https://HOST:PORT")]
    Coordinator(String),
    /// The address of this node cannot be determined.
    #[error("cannot determine the address of this node ({0}); set it with --address")]
    Address(std::io::Error),
}

/// Issues a certificate for the given node and agent.
pub type Certify = Arc<
    dyn Fn(&Subject) -> Result<Identity, Box<dyn std::error::Error + Send + Sync>> + Send + Sync,
>;

/// How an agent authenticates to the coordinator.
#[derive(derive_more::Debug, Clone)]
pub enum Access {
    /// The token from the coordinator's data directory, sent in plain text over loopback.
    #[debug("OwnersToken")]
    OwnersToken(String),
    /// The certificate in the agent's data directory.
    #[debug("Joined")]
    Joined {
        /// The join token with which to obtain a certificate if the agent has no valid one.
        token: Option<JoinToken>,
    },
    /// A certificate issued by a member that runs in the same process.
    #[debug("InProcess")]
    InProcess(Certify),
}

/// Self-fencing timeout: the agent has stopped all its replicas this long after the leader's last
/// reply, unless it has confirmed that there is no leader. See
/// `docs/development/adr/0014-cut-off-agents.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CutOff {
    /// [`CutOff::DEFAULT_TIMEOUT`], or never if all coordinators are on loopback, where no network
    /// partition can occur.
    #[default]
    ByAddress,
    /// An explicit timeout.
    After(Duration),
    /// Replicas keep running. If the node is lost, an operator must declare it so.
    Never,
}

impl CutOff {
    /// The default timeout.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
    /// The minimum timeout. A shorter one would not cover electing a leader and reconnecting to it.
    pub const MIN_TIMEOUT: Duration = Duration::from_secs(10);
    /// Below this, a busy machine may not notice an outage before its ranks get SIGTERM.
    pub const MIN_ADVISED_TIMEOUT: Duration = Duration::from_secs(30);
}

/// Configuration of the agent.
#[derive(Debug, Clone)]
pub struct Config {
    /// The directory for replicas, logs and the agent's identity.
    pub data: PathBuf,
    /// The coordinator's gRPC address, `https://HOST:PORT`, or with `http` on loopback.
    pub coordinator: String,
    /// How the agent authenticates.
    pub access: Access,
    /// The node's name, unique in the cluster.
    pub node_name: NodeName,
    /// The host's name, if the node keeps an earlier one.
    pub new_host_name: Option<NodeName>,
    /// The address at which other nodes reach this node's replicas. Defaults to the local address
    /// of the route to the coordinator.
    pub address: Option<IpAddr>,
    /// When the agent stops its replicas after losing contact with the leader.
    pub cut_off: CutOff,
    /// The port on which the agent serves other agents. By default it picks a free port and reuses
    /// it after a restart.
    pub witness_port: Option<u16>,
    /// Capacities that replace or add to the detected ones.
    pub overrides: Overrides,
    /// Where environments are stored and how images map to them.
    pub environments: EnvironmentOptions,
    /// The limit for all of the node's caches together, in bytes. Defaults to a share of the file
    /// system.
    pub disk_budget: Option<u64>,
    /// The limit for the log of one replica in one generation, in bytes.
    pub log_limit: Option<u64>,
    /// The runtime that runs containers.
    pub runtime: RuntimeChoice,
    /// The socket of the container engine. Defaults to the first well-known socket that accepts
    /// connections.
    pub engine: Option<PathBuf>,
    /// Registry settings for images that run without an engine.
    pub registries: Registries,
    /// The directory for PersistentVolumeClaims. Defaults to one in the data directory.
    pub claims: Option<PathBuf>,
    /// Where control groups are created.
    pub cgroups: CgroupOptions,
    /// Whether each job runs as its own account. See [`super::isolation`] for the preconditions.
    pub isolates_users: bool,
    /// Whether the node takes the jobs of all users even if it does not isolate them.
    pub allows_other_users: bool,
    /// How shims are started.
    pub shim: ShimCommand,
    /// The agent's environment variables. Replicas inherit some of them.
    pub variables: Vec<(String, String)>,
    /// What replicas inherit from the script, if the agent runs in a Slurm job.
    pub inheritance: Option<Arc<Inheritance>>,
}

impl Config {
    /// Returns the address that the node announces.
    ///
    /// # Errors
    /// When no address is configured and none can be determined.
    pub(crate) fn announced_address(&self) -> Result<String, Error> {
        if let Some(address) = self.address {
            return Ok(address.to_string());
        }
        let mut last_error = Error::Coordinator(self.coordinator.clone());
        for member in self.coordinator.split(',').map(str::trim) {
            let authority = member.split_once("://").map_or(member, |(_, authority)| authority);
            match self.local_address_for(authority.trim_end_matches('/')) {
                Ok(address) => return Ok(address),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Returns the self-fencing promise that the agent makes to its cluster.
    pub(crate) fn promise(&self) -> FencingPromise {
        match self.cut_off {
            CutOff::Never => FencingPromise::Nothing,
            CutOff::After(after) => FencingPromise::StopAfter(after.into()),
            CutOff::ByAddress if self.coordinator.split(',').all(is_loopback) => {
                FencingPromise::Nothing
            }
            CutOff::ByAddress => FencingPromise::StopAfter(CutOff::DEFAULT_TIMEOUT.into()),
        }
    }

    fn local_address_for(&self, authority: &str) -> Result<String, Error> {
        // Connecting a datagram socket sends nothing: it only asks the kernel which address it
        // would use.
        let probe = |local: &str| -> std::io::Result<IpAddr> {
            let socket = UdpSocket::bind(local)?;
            socket.connect(authority)?;
            Ok(socket.local_addr()?.ip())
        };
        match probe("0.0.0.0:0").or_else(|_| probe("[::]:0")) {
            Ok(address) => Ok(address.to_string()),
            Err(error) if error.kind() == std::io::ErrorKind::InvalidInput => {
                Err(Error::Coordinator(self.coordinator.clone()))
            }
            Err(error) => Err(Error::Address(error)),
        }
    }
}

/// Whether a URL names this machine by a loopback address.
fn is_loopback(url: &str) -> bool {
    let authority = url.split_once("://").map_or(url, |(_, authority)| authority).trim();
    let host = authority.trim_end_matches('/').rsplit_once(':').map_or(authority, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_this_machine_are_known() {
        for url in
            ["http://127.0.0.1:7575", "https://[::1]:1/", "localhost:80", "http://127.3.2.1:9"]
        {
            assert!(is_loopback(url), "{url}");
        }
        for url in ["https://10.0.0.1:7575", "https://[fe80::1]:1", "https://head:7575", ""] {
            assert!(!is_loopback(url), "{url}");
        }
    }
}
