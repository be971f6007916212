//! `muster login`, `logout` and `whoami`

pub(crate) mod args;
mod loopback;
mod provider;

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use muster_client::{Client, Credentials, RetryPolicy};
use muster_model::ErrorCode;
use muster_trust::{CaCertificate, Fingerprint, Identity, KeyAndRequest, UserToken};
use serde_json::json;

use self::args::Login as Args;
use super::token::grant;
use crate::args::{Format, Global};
use crate::connect::{connect, read_token, unauthenticated};
use crate::discovery::{TrustArgs, discover, discover_with_authority};
use crate::exit::Failure;
use crate::known_members::{self, KnownMembers, working_addresses};
use crate::login::{Login, user};
use crate::output::{line, print_message, print_value};

/// How long `muster logout` looks for a member that answers.
const LOGOUT_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a follower may take to learn of a token that the leader has just issued.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);
const REPLICATION_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// What stands between the address and the token in an invitation link.
pub(super) const INVITATION_MARK: &str = "#/invitation/";

/// Saves the login only if the coordinator accepts the token or the sign-in.
pub(super) async fn login(global: &Global, args: &Args) -> Result<ExitCode, Failure> {
    let Target { mut login, mut servers, trust } = target(args)?;
    let link = args.url.clone().filter(|url| url.contains(INVITATION_MARK));
    let text = match (link, &global.token_file) {
        (Some(link), _) => link,
        (None, Some(file)) => read_token(file)?,
        (None, None) if args.certificate => {
            return Err(Failure::usage(
                "set the file with your user token with --token-file; - is standard input",
            ));
        }
        (None, None) => {
            if Box::pin(sign_in(&mut login, &mut servers, &trust, args)).await? {
                return save_issued(&login, &servers).await;
            }
            let text = crate::prompt::read_secret("Paste your token or invitation link: ").await?;
            text.filter(|text| !text.is_empty()).ok_or_else(|| {
                Failure::usage(
                    "no token was given; ask an admin of the cluster for an invitation, or set the \
                     file with your user token with --token-file",
                )
            })?
        }
    };

    let token = text.split_once(INVITATION_MARK).map_or(&*text, |(_, token)| token);
    login.token = token.to_owned();
    Box::pin(log_in_with_token(login, servers, args)).await
}

/// The cluster to log in to.
struct Target {
    /// The login to save, still without a token.
    login: Login,
    /// The addresses to use now. They include other members if those of a saved login are down.
    servers: String,
    trust: TrustArgs,
}

/// Returns the cluster that the command line names. Without a URL, that is the saved login's.
fn target(args: &Args) -> Result<Target, Failure> {
    let mut trust = args.trust.clone();
    let servers;
    let mut login = match &args.url {
        Some(url) => {
            let link = url.split_once(INVITATION_MARK);
            let server = link.map_or(url.as_str(), |(server, _)| server.trim_end_matches('/'));
            if !trust.has_chosen_trust() {
                trust.ca_fingerprint = authority_of_learned_members(server);
            }
            servers = server.to_owned();
            Login { server: server.to_owned(), ..Login::default() }
        }
        None => {
            let saved = Login::load()?.ok_or_else(|| {
                Failure::usage(
                    "you have not logged in before; name the cluster: `muster login URL`",
                )
            })?;
            if !trust.has_chosen_trust() {
                trust.ca_fingerprint = UserToken::parse(&saved.token).ok().map(|token| token.ca);
            }
            servers = working_addresses(&saved);
            Login { token: String::new(), expires: None, ..saved }
        }
    };

    if let Some(file) = &args.trust.ca_file {
        login.ca_file = Some(std::path::absolute(file)?);
    }
    if args.namespace.is_some() {
        login.namespace.clone_from(&args.namespace);
    }
    Ok(Target { login, servers, trust })
}

/// Returns the authority of the saved login, if `servers` are other members of its cluster.
fn authority_of_learned_members(servers: &str) -> Option<Fingerprint> {
    let saved = Login::load().ok()??;
    let known = KnownMembers::load(&saved)?;

    // The cluster may have been created anew at the same addresses.
    if saved.server == servers || !known.contains_all(servers) || !known.is_served_by(servers) {
        return None;
    }
    saved.authority().ok()
}

/// Saves the addresses of the cluster's other members.
fn learn_members(login: &Login) {
    if let Some(mut known) = KnownMembers::load(login) {
        known.refresh();
    }
}

/// Completes `login` by single sign-on. Returns `false` if the user needs a token instead.
async fn sign_in(
    login: &mut Login,
    servers: &mut String,
    trust: &TrustArgs,
    args: &Args,
) -> Result<bool, Failure> {
    let is_pinned_by_saved_login = trust.ca_fingerprint != args.trust.ca_fingerprint;
    let cluster = match discover(servers, trust).await {
        Ok(cluster) => cluster,
        // A token names the cluster's authority, so it needs no other trust.
        Err(untrusted)
            if untrusted.code() == Some(ErrorCode::UNAUTHENTICATED)
                && !trust.has_chosen_trust() =>
        {
            let message = format!("{untrusted}. A token or an invitation needs neither");
            if !std::io::stdin().is_terminal() {
                return Err(Failure::usage(format!("{message}: name it with --token-file")));
            }
            print_message(message);
            return Ok(false);
        }
        Err(untrusted)
            if untrusted.code() == Some(ErrorCode::UNAUTHENTICATED) && is_pinned_by_saved_login =>
        {
            let url = login.url();
            let ca_file =
                login.ca_file.as_ref().map(|file| format!(" --ca-file {}", file.display()));
            return Err(unauthenticated(&format!(
                "the cluster at {url} does not have the authority of your last login. If an admin \
                 confirms that it was created anew, or restored without its trust directory, run \
                 `muster login {url}{}`",
                ca_file.unwrap_or_default()
            )));
        }
        Err(failure) => return Err(failure),
    };

    let client = Client::new(&cluster.server, Credentials::anonymous(&cluster.authority))?;
    let Some(reply) = provider::sign_in(&client, args.no_browser).await? else { return Ok(false) };
    login.public_url = cluster.public_url;
    if !cluster.is_grpc_port {
        login.server.clone_from(&cluster.server);
    }
    *servers = cluster.server;
    login.token = reply.token;
    login.expire_after(Duration::from_secs(reply.ttl_s));
    Ok(true)
}

async fn log_in_with_token(
    mut login: Login,
    mut servers: String,
    args: &Args,
) -> Result<ExitCode, Failure> {
    let token = UserToken::parse(&login.token).map_err(|error| unauthenticated(&error))?;
    if args.trust.ca_fingerprint.is_some_and(|expected| expected != token.ca) {
        return Err(unauthenticated(&format!(
            "the token is for another cluster than --ca-fingerprint: its authority is {}",
            token.ca
        )));
    }

    // The URL may be that of the web page.
    if let Some(cluster) = discover_with_authority(&servers, token.ca, &args.trust).await?
        && !cluster.is_grpc_port
    {
        login.public_url = Some(login.server);
        login.server = cluster.server;
        servers.clone_from(&login.server);
    }
    let client = Client::new(&servers, user(&login.token)?)?;

    if token.is_invitation() {
        if args.certificate {
            return Err(Failure::usage("--certificate needs a token, not an invitation"));
        }
        // An invitation works only once.
        Login::check_writable()?;
        let reply = client.redeem_invitation(&login.token, 0, "muster login").await?;
        login.token = reply.token;
        login.expires = reply.expires.and_then(|millis| i64::try_from(millis / 1000).ok());
        return save_issued(&login, &servers).await;
    }

    let summary = summary(&client, &login).await?;
    let mut certificate = None;
    if args.certificate {
        certificate = Some(request_certificate(&client).await?);
        login.token.clear();
    }
    let path = login.store(certificate.as_ref())?;
    learn_members(&login);
    line(summary);
    print_message(format!("saved in {}", path.display()));
    Ok(ExitCode::SUCCESS)
}

/// Saves a token that the coordinator has just issued. That comes first, because it cannot be
/// fetched again.
async fn save_issued(login: &Login, servers: &str) -> Result<ExitCode, Failure> {
    let path = login.store(None)?;
    learn_members(login);

    // Each member checks tokens against its own state, which may be behind the leader's.
    let client = Client::new(servers, user(&login.token)?)?;
    let deadline = Instant::now() + REPLICATION_TIMEOUT;
    let summary = loop {
        match summary(&client, login).await {
            Err(refused)
                if refused.code() == Some(ErrorCode::UNAUTHENTICATED)
                    && Instant::now() < deadline =>
            {
                tokio::time::sleep(REPLICATION_POLL_INTERVAL).await;
            }
            result => break result?,
        }
    };

    line(summary);
    let validity = login.expiry().map(|end| format!("; valid until {end}")).unwrap_or_default();
    print_message(format!("saved in {}{validity}", path.display()));
    Ok(ExitCode::SUCCESS)
}

/// Asks the coordinator who the user is.
async fn summary(client: &Client, login: &Login) -> Result<String, Failure> {
    let me = client.who_am_i().await?;
    let mut grants = me.grants.iter().map(grant).collect::<Vec<_>>().join(", ");
    if grants.is_empty() {
        grants = "no role yet; ask an admin to add you to a team".into();
    }
    Ok(format!("logged in to {} as {} ({grants})", login.url(), me.who))
}

/// Requests a certificate for the user of `client`. The key never leaves this machine.
async fn request_certificate(client: &Client) -> Result<Identity, Failure> {
    let refused = |reason: &dyn std::fmt::Display| {
        Failure::unreachable(ErrorCode::UNAUTHENTICATED, reason.to_string())
    };
    let key_and_request = KeyAndRequest::new().map_err(|error| refused(&error))?;
    let reply = client.certify(key_and_request.request().to_vec()).await?;
    let ca = CaCertificate::from_pem(&reply.ca).map_err(|error| refused(&error))?;
    let identity = key_and_request.to_identity(&reply.certificate, &ca, &reply.cluster);
    identity.map_err(|error| refused(&error))
}

/// Deletes the saved login, and ends its credential if `muster login` has obtained it. A token
/// that the user has brought may be in use elsewhere.
pub(super) async fn logout() -> Result<ExitCode, Failure> {
    // A damaged file is deleted too.
    let login = Login::load();
    let known = login.as_ref().ok().and_then(Option::as_ref).and_then(KnownMembers::load);
    let was_logged_in = Login::forget()?;
    known_members::forget();
    let Ok(login) = login else {
        line("the unreadable login was deleted from this machine");
        print_message(
            "warning: the coordinator has not ended it. A copy would work until it expires, or \
             until `muster token remove` ends it",
        );
        return Ok(ExitCode::SUCCESS);
    };

    if let Some(login) = login.filter(Login::is_issued)
        && let Err(error) = end_credential(&login, known).await
        && error.code() != Some(ErrorCode::UNAUTHENTICATED)
    {
        return Err(Failure::unreachable(
            error.code().unwrap_or(ErrorCode::NO_COORDINATOR),
            format!(
                "the login was deleted from this machine, but the coordinator has not ended it: \
                 {error}. A copy would work until it expires, or until `muster token remove` ends \
                 it"
            ),
        ));
    }
    line(if was_logged_in { "logged out" } else { "you were not logged in" });
    Ok(ExitCode::SUCCESS)
}

async fn end_credential(login: &Login, known: Option<KnownMembers>) -> Result<(), Failure> {
    let retry = RetryPolicy { timeout: LOGOUT_RETRY_TIMEOUT, ..RetryPolicy::default() };
    let mut client = Client::new(&login.server, user(&login.token)?)?.with_retry(retry);
    if let Some(known) = known {
        client = client.with_member_source(known.search());
    }
    let me = client.who_am_i().await?;
    Ok(client.remove_token(&me.credential).await?)
}

pub(super) async fn who_am_i(global: &Global, format: Format) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let me = client.who_am_i().await?;
    let grants: Vec<String> = me.grants.iter().map(grant).collect();
    match format {
        Format::Json | Format::Yaml => print_value(
            &json!({
                "who": me.who, "grants": grants, "groups": me.groups, "server": client.address(),
            }),
            format,
        )?,
        Format::Name => line(&me.who),
        Format::Table | Format::Wide => {
            let roles = if grants.is_empty() { "no role".to_owned() } else { grants.join(", ") };
            line(format!("{} ({roles}) at {}", me.who, client.address()));
            if !me.groups.is_empty() {
                line(format!("groups: {}", me.groups.join(", ")));
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}
