//! The configuration of a coordinator, for `muster up` and `muster coordinator`.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use muster_commands::args::duration::seconds;
use muster_commands::args::size::bytes;
use muster_commands::daemon::Endpoint;
use muster_commands::exit::{EXIT_REFUSED, Failure};
use muster_coordinator::{Addresses, BackupSchedule, Config};
use muster_model::ErrorCode;
use muster_trust::PublicUrl;

use super::gateway;

/// Where a coordinator listens.
#[derive(Debug, Clone, Args)]
pub(crate) struct Listeners {
    /// The address of the gRPC API. Port 0 selects a free port.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7450")]
    pub(crate) listen: SocketAddr,
    /// The address of the HTTP API: Kubernetes API, /healthz, /readyz, /metrics. With TLS, the port
    /// of --listen serves the Kubernetes API too; if you set this flag, only at this IP address.
    /// [default: 127.0.0.1:7451]
    #[arg(long, value_name = "ADDR")]
    pub(crate) http_listen: Option<SocketAddr>,
    /// Serve /metrics only over HTTPS, to viewers of the whole cluster. Metrics name the
    /// namespaces, services and queues of all teams.
    #[arg(long)]
    pub(crate) metrics_require_token: bool,
    #[command(flatten)]
    pub(crate) gateway: gateway::Gateway,
    /// Mark a node as unreachable after this time without contact to its agent: seconds, or with
    /// units, such as 1m30s.
    #[arg(long, value_name = "TIME", value_parser = seconds, default_value = "10")]
    pub(crate) lease: Duration,
    /// Use TLS on loopback too. It is always used on other addresses.
    #[arg(long)]
    pub(crate) tls: bool,
    /// The address at which other members, agents and clients reach the gRPC API. [default: the
    /// --listen address]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// The URL at which users reach --http-listen, such as https://muster.example.org. It turns TLS
    /// on.
    #[arg(long, value_name = "URL")]
    #[expect(rustdoc::bare_urls, reason = "the comment is the flag's help")]
    pub(crate) public_url: Option<PublicUrl>,
    /// The URL at which users reach --listen, if that is through a load balancer. [default: the
    /// members' advertised addresses]
    #[arg(long, value_name = "URL")]
    pub(crate) public_grpc_url: Option<PublicUrl>,
    /// A TLS certificate with its chain, in PEM, for the HTTP API, the web UI and the gateway. It
    /// is reloaded when it changes. Repeat it for several certificates.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub(crate) tls_cert: Vec<PathBuf>,
    /// The private key of the --tls-cert at the same position, in PEM.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub(crate) tls_key: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) oidc: super::oidc::Oidc,
    /// Where to store pipeline artifacts: s3://BUCKET/PREFIX, or a directory on the nodes.
    /// [default: artifacts in the data directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) pipeline_root: Option<PathBuf>,
    /// The size limit for pipeline artifacts, such as 200GB. The least recently used are deleted
    /// first, except for artifacts of unfinished runs. [default: no limit]
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    pub(crate) artifact_limit: Option<u64>,
    /// Write backups of the coordinator's state to this directory, which should be on another disk,
    /// or to s3://BUCKET/PREFIX, with the AWS_* variables.
    #[arg(long, value_name = "DIR")]
    pub(crate) backup_dir: Option<PathBuf>,
    /// The time between two backups: seconds, or with units, such as 15m.
    #[arg(long, value_name = "TIME", value_parser = seconds, default_value = "1h")]
    #[arg(requires = "backup_dir")]
    pub(crate) backup_interval: Duration,
    /// How many backups to keep. The oldest are deleted first.
    #[arg(long, value_name = "COUNT", default_value = "48", requires = "backup_dir")]
    pub(crate) backup_keep: NonZeroUsize,
    /// Encrypt the backups with the key in this file. Without it, they hold Secrets in plain text.
    #[arg(long, value_name = "FILE", requires = "backup_dir")]
    pub(crate) backup_key_file: Option<PathBuf>,
    /// Where to keep the keys that encrypt Secrets, ideally on another disk than the data.
    /// [default: keys in the data directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) encryption_key_dir: Option<PathBuf>,
}

/// Builds a coordinator's configuration from the flags.
pub(crate) fn config(data: std::path::PathBuf, listeners: &Listeners) -> Config {
    let defaults = Config::new(data);
    Config {
        grpc: listeners.listen,
        http: listeners.http_listen.unwrap_or(defaults.http),
        is_http_chosen: listeners.http_listen.is_some(),
        gateway: listeners.gateway.config(),
        lease: listeners.lease,
        metrics_require_token: listeners.metrics_require_token,
        tls: listeners.tls,
        advertise: listeners.advertise.clone(),
        public_url: listeners.public_url.clone(),
        public_grpc_url: listeners.public_grpc_url.clone(),
        tls_certificates: listeners.tls_cert.clone(),
        tls_keys: listeners.tls_key.clone(),
        oidc: listeners.oidc.config(),
        pipeline_root: listeners.pipeline_root.clone(),
        artifact_limit: listeners.artifact_limit,
        backups: listeners.backup_dir.clone().map(|folder| BackupSchedule {
            folder,
            interval: listeners.backup_interval,
            keep: listeners.backup_keep,
            key_file: listeners.backup_key_file.clone(),
        }),
        key_directory: listeners.encryption_key_dir.clone(),
        on_idle: crate::allocator::release_unused_memory,
        ..defaults
    }
}

/// Converts an error from starting the coordinator.
pub(crate) fn start_failure(error: &muster_coordinator::Error) -> Failure {
    let failure = Failure::unreachable(code_of(error), error.to_string());
    match error {
        muster_coordinator::Error::Join { answered: true, .. } => failure.with_exit(EXIT_REFUSED),
        _ => failure,
    }
}

fn code_of(error: &muster_coordinator::Error) -> ErrorCode {
    match error {
        muster_coordinator::Error::Config(_) => ErrorCode::INVALID_CONFIG,
        muster_coordinator::Error::Listen { .. } => ErrorCode::CANNOT_LISTEN,
        muster_coordinator::Error::Data { .. } => ErrorCode::DATA_DIR_UNUSABLE,
        muster_coordinator::Error::Store(_) => ErrorCode::STATE_UNUSABLE,
        muster_coordinator::Error::Join { .. } => ErrorCode::MEMBER_REFUSED,
        muster_coordinator::Error::Token => ErrorCode::UNAUTHENTICATED,
        muster_coordinator::Error::Trust(_) => ErrorCode::TLS_UNAVAILABLE,
    }
}

/// Returns the endpoint that clients on this machine use to reach the daemon.
pub(crate) fn endpoint(addresses: &Addresses, advertised: Option<&str>) -> Endpoint {
    let scheme = if addresses.tls { "https" } else { "http" };
    let grpc = match advertised {
        Some(advertised) if addresses.grpc.ip().is_unspecified() => advertised.to_owned(),
        _ => addresses.grpc.to_string(),
    };
    let http = if addresses.http.ip().is_loopback() { "http" } else { "https" };
    Endpoint {
        pid: std::process::id(),
        grpc: format!("{scheme}://{grpc}"),
        http: format!("{http}://{}", addresses.http),
        grpc_serves_http: addresses.grpc_serves_http,
        gateway: addresses.gateway.clone(),
        arguments: Vec::new(),
        slurm_job: muster_slurm::current_job(),
    }
}
