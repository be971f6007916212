//! `muster agent`

pub(crate) mod args;
mod run_as;

use std::path::Path;
use std::process::ExitCode;

use muster_agent::agent::{Access, Agent, EnrolError, Error, MissingCertificate, isolation};
use muster_commands::args::Global;
use muster_commands::connect::{data_dir, local_data_dir, read_token};
use muster_commands::daemon::{drain, host};
use muster_commands::exit::Failure;
use muster_commands::node_paths::{AGENT_DIRECTORY, private_environments_root};
use muster_model::ErrorCode;
use muster_service::{Signals, Supervisor};
use muster_trust::{JoinToken, UserToken};

use self::args::Agent as Args;
use crate::startup::agent::{AGENT_TASK, start_failure};
use crate::startup::node_options::{Membership, agent_config};
use crate::startup::supervision::{run_daemon, start_logging, supervise};

/// Like [`start_failure`], but explains a missing token file.
fn start_failure_with_hint(error: &Error, file: Option<&Path>) -> Failure {
    match (error, file.filter(|file| !muster_trust::exists(file))) {
        (Error::Enrol(EnrolError::NoToken(MissingCertificate::NeverJoined)), Some(file)) => {
            Failure::usage(format!(
                "there is no join token at {}, and this agent has no certificate yet: create a \
             token with `muster token create --role agent` on a member",
                file.display()
            ))
        }
        _ => start_failure(error),
    }
}

/// Returns the agent's credentials.
fn access(global: &Global, args: &Args, data: &Path) -> Result<Access, Failure> {
    let is_tls = global.server.as_ref().is_some_and(|server| server.starts_with("https://"));
    if !is_tls {
        let path = global.token_file.clone();
        let path = path.unwrap_or_else(|| muster_trust::paths::token_path(data));
        let token = read_token(&path)?;
        if JoinToken::has_prefix(&token) || UserToken::has_prefix(&token) {
            return Err(Failure::usage(format!(
                "{} has a token for TLS: use --server https://HOST:PORT, and --join-token-file for \
                 a join token",
                path.display()
            )));
        }
        return Ok(Access::OwnersToken(token));
    }
    let Some(file) = &args.join_token_file else { return Ok(Access::Joined { token: None }) };
    // An agent that has a certificate no longer needs the file.
    if !muster_trust::exists(file) {
        return Ok(Access::Joined { token: None });
    }
    let token = JoinToken::parse(&read_token(file)?);
    let token = token
        .map_err(|error| Failure::refused(ErrorCode::JOIN_TOKEN_REFUSED, error.to_string()))?;
    Ok(Access::Joined { token: Some(token) })
}

pub(super) fn run(global: &Global, args: Args) -> Result<ExitCode, Failure> {
    if args.background {
        muster_commands::daemon::leave_session();
    }
    let _telemetry = start_logging(global);
    let mut data = local_data_dir(global)?;
    let has_token = args.join_token_file.as_deref().is_some_and(muster_trust::exists);
    if has_token && global.data_dir.is_none() && args.node.node_name.is_none() {
        data = host::directory_for_joining(data);
    }
    let Some(coordinator) = global.server.clone() else {
        return Err(Failure::usage("set the coordinator with --server https://HOST:PORT"));
    };

    let membership = Membership {
        access: access(global, &args, &data_dir(global)?)?,
        coordinator,
        address: args.address,
    };
    let user = run_as::target_user(args.run_as.as_deref())?;

    let isolates_users = run_as::isolates_users(&args)?;
    if isolates_users {
        data =
            isolation::prepare_directory(&data, &data.join(AGENT_DIRECTORY)).map_err(|error| {
                let message = format!("the agent cannot isolate users: {error}");
                Failure::unreachable(ErrorCode::AGENT_START_FAILED, message)
            })?;
        if args.node.engine.is_some() {
            tracing::warn!("--engine applies only to namespaces whose jobs may run as root");
        }
    }

    let last_name = |_: &str| muster_machine::node_name_of(&host::last_name(&data)?).ok();
    let mut config = agent_config(&data, &args.node, membership, last_name)?;
    config.isolates_users = isolates_users;
    // The default is root's own store, whose environments may use Pythons that only root can run.
    if isolates_users || user.is_some() {
        config.environments.root = private_environments_root(&data);
    }

    if let Some(user) = &user {
        config.variables = run_as::variables_of(user, config.variables);
        run_as::become_user(user, &data)?;
    }

    run_daemon(async {
        let signals = Signals::listen()?;
        let supervisor = Supervisor::new();
        let agent = Agent::open(config, supervisor.tasks().clone())
            .await
            .map_err(|error| start_failure_with_hint(&error, args.join_token_file.as_deref()))?;
        if args.join_only {
            return Ok(ExitCode::SUCCESS);
        }

        host::record(&data);
        let drained = drain::serve(&data, agent.drain())?;
        supervisor
            .tasks()
            .spawn(AGENT_TASK, async move { agent.run().await.map(|never| match never {}) });
        supervise(supervisor, signals, drained).await
    })
}
