//! Coordinator startup: binds the sockets, recovers the state, then starts all tasks under
//! a supervisor.

mod certificates;
mod listeners;
mod startup;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_apiserver::Activity;
use muster_driver::{Driver, DriverError};
use muster_sessions::Hub;
use muster_trust::{Identity, SiteCertificates, Subject};
use muster_web::BrowserGuard;
use thiserror::Error;
use tokio::net::TcpListener;

use crate::config::{Config, Error as ConfigError, JoinCredential};
use crate::gateway::BoundGateway;
use crate::trust::Trust;
use crate::{backup, idle, token};

/// Why a coordinator cannot start.
#[derive(Debug, Error)]
pub enum Error {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A socket cannot be bound.
    #[error("cannot listen on {address}: {source}{}", listen_hint(.source, .flag))]
    Listen {
        /// The address that was requested.
        address: SocketAddr,
        /// The flag that sets it.
        flag: &'static str,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The data directory cannot be used.
    #[error("the data directory {path}: {source}")]
    Data {
        /// The path of the directory.
        path: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The stored state cannot be opened.
    #[error("{0}")]
    Store(String),
    /// Joining the cluster failed.
    #[error("cannot join through {through}: {reason}")]
    Join {
        /// The address of the member that was contacted.
        through: String,
        /// The error message.
        reason: String,
        /// Whether the cluster responded, as opposed to being unreachable.
        answered: bool,
    },
    /// The cluster's certificate authority or a certificate cannot be loaded or created.
    #[error("the cluster's trust: {0}")]
    Trust(String),
    /// The token contains invalid characters.
    #[error("the cluster's token cannot be used: it contains invalid characters")]
    Token,
}

fn listen_hint(error: &std::io::Error, flag: &str) -> String {
    if error.kind() == std::io::ErrorKind::AddrInUse {
        format!(
            ". Something else listens there, perhaps another coordinator; stop it, or choose \
             another port with {flag} 127.0.0.1:PORT"
        )
    } else {
        String::new()
    }
}

/// A coordinator whose sockets are bound and whose state is recovered.
pub struct Coordinator {
    config: Config,
    grpc: TcpListener,
    http: TcpListener,
    gateway: BoundGateway,
    site_certificates: SiteCertificates,
    /// The token from the data directory, or `None` with TLS.
    token: Option<String>,
    /// The advertised `HOST:PORT`.
    address: String,
    browsers: Arc<BrowserGuard>,
}

/// A coordinator that has been started.
pub struct Started {
    driver: Driver,
    hub: Arc<Hub>,
    activity: Activity,
    trust: Option<Trust>,
}

/// Issues certificates for components that run in the same process as a member.
#[derive(Debug, Clone)]
pub struct Certifier(Trust);

impl Certifier {
    /// Issues an identity for `subject`.
    ///
    /// # Errors
    /// If the key or the certificate cannot be created.
    pub fn certify(&self, subject: &Subject) -> Result<Identity, crate::TrustError> {
        self.0.certify(subject)
    }
}

impl Started {
    /// Returns a certificate issuer for components in this process, or `None` without TLS.
    pub fn certifier(&self) -> Option<Certifier> {
        self.trust.clone().map(Certifier)
    }

    /// Returns a view of what the coordinator runs.
    pub fn overview(&self) -> crate::Overview {
        crate::Overview(self.driver.states())
    }

    /// Subscribes to this member's role.
    pub fn roles(&self) -> tokio::sync::watch::Receiver<crate::RoleView> {
        self.driver.roles()
    }

    /// Returns the id of the agent that has registered a node of this name.
    pub fn agent_of_node(&self, name: &str) -> Option<String> {
        let agent =
            self.driver.read_applied(|state| Some(state.node(state.node_id(name)?)?.agent.clone()));
        agent.filter(|agent| !agent.is_empty())
    }

    /// Returns the name of the node that an agent has served last. Old data may have
    /// one for each of its host names.
    pub fn node_of_agent(&self, agent: &str) -> Option<muster_model::NodeName> {
        self.driver.read_applied(|state| {
            let nodes = state.tables().nodes.iter().map(|(_, node)| node);
            let own = nodes.filter(|node| node.agent == agent);
            Some(own.max_by_key(|node| (node.phase.is_ready(), node.created))?.name.clone())
        })
    }

    /// Waits until the coordinator has been idle for `timeout`: no requests, no watchers and no
    /// unfinished jobs. Never returns if `timeout` is `None`.
    pub async fn idle(&self, timeout: Option<Duration>) {
        match timeout {
            Some(timeout) => {
                let hub = Arc::clone(&self.hub);
                idle::wait_until_idle(timeout, self.driver.clone(), hub, self.activity.clone())
                    .await;
            }
            None => std::future::pending().await,
        }
    }
}

/// The addresses and credentials needed to connect to a coordinator.
#[derive(Debug, Clone)]
pub struct Addresses {
    /// The address of the gRPC API.
    pub grpc: SocketAddr,
    /// The address of the HTTP API.
    pub http: SocketAddr,
    /// The URL of the gateway.
    pub gateway: String,
    /// The token that the gRPC API requires, or `None` with TLS.
    pub token: Option<String>,
    /// Whether the gRPC API uses TLS.
    pub tls: bool,
    /// Whether the port of the gRPC API also serves the HTTP APIs, at all of its addresses.
    pub grpc_serves_http: bool,
}

impl Coordinator {
    /// Validates the configuration, creates the data directory and binds the sockets.
    pub async fn bind(config: Config) -> Result<Self, Error> {
        config.validate()?;
        let site_certificates = config.load_site_certificates()?;
        let grpc = listen(config.grpc, "--listen").await?;
        let http = listen(config.http, "--http-listen").await?;
        let data_error = |source| Error::Data { path: config.data.display().to_string(), source };
        muster_disk::create_private_dir(&config.data).map_err(data_error)?;
        backup::finish_interrupted_recovery(&config.data).map_err(data_error)?;

        let token = if config.is_tls() {
            None
        } else {
            if let Some(join) = &config.join
                && let JoinCredential::OwnersToken(token) = &join.with
                && !is_member(&config)
            {
                token::adopt(&config.data, token).map_err(data_error)?;
            }
            Some(token::load_or_create(&config.data).map_err(data_error)?)
        };

        let local_address = grpc.local_addr().map_err(data_error)?;
        let address = config.advertise.clone().unwrap_or_else(|| local_address.to_string());
        if let Some(backups) = &config.backups
            && config.join.is_none()
            && !is_member(&config)
        {
            backups.check_founding(&address).await.map_err(ConfigError::from)?;
        }

        let http_address = http.local_addr().map_err(data_error)?;
        let browsers = BrowserGuard::open(&config.data, http_address);
        let browsers = Arc::new(browsers.map_err(data_error)?);
        let gateway = BoundGateway::bind(&config, http_address).await?;
        Ok(Self { config, grpc, http, gateway, site_certificates, token, address, browsers })
    }

    /// Returns the bound addresses.
    ///
    /// # Errors
    /// If the local address of a socket cannot be read.
    pub fn addresses(&self) -> std::io::Result<Addresses> {
        Ok(Addresses {
            grpc: self.grpc.local_addr()?,
            http: self.http.local_addr()?,
            gateway: self.gateway.url.clone(),
            token: self.token.clone(),
            tls: self.config.is_tls(),
            grpc_serves_http: self.config.is_tls()
                && self.config.http_scope().includes(self.config.grpc.ip()),
        })
    }
}

/// Returns the directory of the member's own files.
fn member_dir(config: &Config) -> std::path::PathBuf {
    config.data.join("coordinator")
}

/// Whether the data directory already belongs to a cluster.
pub fn is_member(config: &Config) -> bool {
    muster_driver::is_member(&member_dir(config))
}

/// Runs a task that depends on the driver. If the driver stops, this never returns, so that the
/// supervisor reports the driver's exit rather than this task's.
pub(crate) async fn run_with_driver<F>(task: F) -> Result<(), DriverError>
where
    F: Future<Output = Result<Infallible, DriverError>>,
{
    match task.await {
        Ok(never) => never,
        Err(DriverError::Stopping) => std::future::pending().await,
        Err(error) => Err(error),
    }
}

pub(crate) async fn listen(address: SocketAddr, flag: &'static str) -> Result<TcpListener, Error> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|source| Error::Listen { address, flag, source })
}
