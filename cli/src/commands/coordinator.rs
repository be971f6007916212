//! `muster coordinator`

use std::process::ExitCode;

use muster_coordinator::{Addresses, Config, Coordinator, Join, JoinCredential};
use muster_model::ErrorCode;
use muster_service::{LogFormat, Readiness, Signals, Supervisor, Telemetry, init_telemetry};
use muster_trust::JoinToken;
use tracing::info;

use super::up::{run_daemon, supervise_until};
use crate::args::{Coordinator as Args, Global, Listeners};
use crate::connect::{data_dir, read_token};
use crate::daemon::{self, Endpoint, Locked};
use crate::exit::{EXIT_REFUSED, Failure};

/// Builds a coordinator's configuration from the flags.
pub(super) fn config(data: std::path::PathBuf, listeners: &Listeners) -> Config {
    Config {
        grpc: listeners.listen,
        http: listeners.http_listen,
        gateway: listeners.gateway.config(),
        lease: listeners.lease,
        tls: listeners.tls,
        advertise: listeners.advertise.clone(),
        pipeline_root: listeners.pipeline_root.clone(),
        artifact_limit: listeners.artifact_limit,
        on_idle: crate::allocator::release_unused_memory,
        ..Config::new(data)
    }
}

/// Converts an error from starting the coordinator.
pub(super) fn start_failure(error: &muster_coordinator::Error) -> Failure {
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
pub(super) fn endpoint(addresses: &Addresses, advertised: Option<&str>) -> Endpoint {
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
        gateway: addresses.gateway.clone(),
        arguments: Vec::new(),
    }
}

/// Starts logging. Logging stops when the result is dropped.
pub(super) fn start_logging(global: &Global) -> Telemetry {
    let format = if global.log_json { LogFormat::Json } else { LogFormat::Text };
    init_telemetry(global.log.as_deref(), format)
}

/// Returns the cluster that this member joins, if the flags name one.
fn join(args: &Args) -> Result<Option<Join>, Failure> {
    let Some(through) = &args.join else {
        return match &args.join_token_file {
            // Without --join it would create a new cluster.
            Some(_) => Err(Failure::usage(
                "--join-token-file needs --join HOST:PORT, the address of a member",
            )),
            None => Ok(None),
        };
    };
    let Some(file) = &args.join_token_file else {
        return Err(Failure::usage("--join needs a join token: --join-token-file FILE"));
    };
    let through =
        through.split_once("://").map_or(&**through, |(_, rest)| rest).trim_end_matches('/');
    // The flags may stay in a unit file after the token was used: a member of a cluster ignores
    // them.
    let token = read_token(file)?;
    let with =
        if JoinToken::has_prefix(&token) {
            let parsed = JoinToken::parse(&token);
            JoinCredential::Token(parsed.map_err(|error| {
                Failure::refused(ErrorCode::JOIN_TOKEN_REFUSED, error.to_string())
            })?)
        } else {
            JoinCredential::OwnersToken(token)
        };
    Ok(Some(Join { through: through.to_owned(), with }))
}

pub(super) fn run(global: &Global, args: &Args) -> Result<ExitCode, Failure> {
    let _telemetry = start_logging(global);
    let data = data_dir(global)?;
    daemon::make_private(&data).map_err(|error| {
        Failure::unreachable(ErrorCode::DATA_DIR_UNUSABLE, format!("{}: {error}", data.display()))
    })?;

    let lock = match daemon::lock(&data)? {
        Locked::Ours(lock) => lock,
        Locked::Other(endpoint) => {
            let message = format!(
                "another muster (pid {}) is running on {}; choose another --data-dir, or stop it",
                endpoint.pid,
                data.display()
            );
            return Err(Failure::unreachable(ErrorCode::DAEMON_START_FAILED, message));
        }
    };

    let mut config = config(data.clone(), &args.listeners);
    config.join = join(args)?;
    let result = run_daemon(async {
        let signals = Signals::listen()?;
        let supervisor = Supervisor::new();
        let readiness = Readiness::default();
        let coordinator = Coordinator::bind(config).await.map_err(|error| start_failure(&error))?;
        let addresses = coordinator.addresses()?;
        info!(grpc = %addresses.grpc, http = %addresses.http, "listening");
        let endpoint = endpoint(&addresses, args.listeners.advertise.as_deref());
        coordinator
            .start(supervisor.tasks(), &readiness)
            .await
            .map_err(|error| start_failure(&error))?;
        endpoint.publish(&data)?;
        let withdraw = || Endpoint::withdraw(&data);
        supervise_until(supervisor, signals, std::future::pending(), withdraw).await
    });

    drop(lock);
    result
}
