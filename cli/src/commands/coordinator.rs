//! `muster coordinator`

pub(crate) mod args;
mod kubernetes_api;
mod pod;

use std::process::ExitCode;

use muster_commands::args::Global;
use muster_commands::connect::{address_of, local_data_dir, read_token};
use muster_commands::daemon::{self, Endpoint, Locked};
use muster_commands::exit::Failure;
use muster_coordinator::{Coordinator, Join, JoinCredential, is_member};
use muster_model::ErrorCode;
use muster_service::{Readiness, Signals, Supervisor};
use muster_trust::JoinToken;
use tracing::info;

use self::args::Coordinator as Args;
use self::pod::Pod;
use crate::startup::coordinator::{config, endpoint, start_failure};
use crate::startup::supervision::{run_daemon, start_logging, supervise_until};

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
    Ok(Some(Join { through: address_of(through), with }))
}

pub(super) fn run(global: &Global, args: &Args) -> Result<ExitCode, Failure> {
    let _telemetry = start_logging(global);
    muster_buckets::Identity::chosen().map_err(|error| Failure::usage(error.to_string()))?;
    let data = local_data_dir(global)?;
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
    let pod = args.join_secrets.as_deref().map(Pod::open).transpose()?;
    if pod.is_none() {
        config.join = join(args)?;
    }

    let result = run_daemon(async {
        let mut signals = Signals::listen()?;
        if let Some(pod) = &pod
            && let Some(through) = &args.join
            && !is_member(&config)
        {
            let token = tokio::select! {
                token = pod.wait_for_join_token() => token,
                _ = signals.next() => return Ok(ExitCode::SUCCESS),
            };
            let through = address_of(through);
            config.join = token.map(|token| Join { through, with: JoinCredential::Token(token) });
        }

        let supervisor = Supervisor::new();
        let readiness = Readiness::default();
        let coordinator = Coordinator::bind(config).await.map_err(|error| start_failure(&error))?;
        let addresses = coordinator.addresses()?;
        info!(grpc = %addresses.grpc, http = %addresses.http, "listening");
        let endpoint = endpoint(&addresses, args.listeners.advertise.as_deref());
        let started = coordinator
            .start(supervisor.tasks(), &readiness)
            .await
            .map_err(|error| start_failure(&error))?;
        endpoint.publish(&data)?;
        if let Some(pod) = pod {
            pod.start(global, started.roles(), supervisor.tasks());
        }

        let withdraw = || Endpoint::withdraw(&data);
        supervise_until(supervisor, signals, std::future::pending(), withdraw).await
    });

    drop(lock);
    result
}
