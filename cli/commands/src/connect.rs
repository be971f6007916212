//! Finds the coordinator and the credentials for it.
//!
//! | coordinator | credentials |
//! |---|---|
//! | `--server https://...` | the user token from `--token-file`, or from the login for that server, or the operator's certificate in the data directory, or the login for that server's cluster |
//! | `--server http://...` | the token from `--token-file` or in the data directory |
//! | from `muster login` | the user token or certificate from the login |
//! | running on the data directory | the token or certificate in the data directory |

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use muster_client::{Client, Credentials, Error, RetryPolicy};
use muster_model::ErrorCode;
use muster_trust::{Identity, JoinToken, UserToken, exists, read_private};

use crate::args::Global;
use crate::daemon::{self, Endpoint, host};
use crate::exit::Failure;
use crate::known_members::{KnownMembers, with_reachable_members};
use crate::last_member;
use crate::login::{Login, user};
use crate::output::print_message;
use crate::slurm::default_daemon;

/// Returns the data directory of a client.
pub fn data_dir(global: &Global) -> Result<PathBuf, Failure> {
    match &global.data_dir {
        Some(directory) => Ok(std::path::absolute(directory)?),
        None => Ok(host::client_directory(default_data_dir()?, global.server.is_some())),
    }
}

/// Returns the data directory of this machine's daemons.
pub fn local_data_dir(global: &Global) -> Result<PathBuf, Failure> {
    let data = match &global.data_dir {
        Some(directory) => std::path::absolute(directory)?,
        None => host::daemon_directory(default_data_dir()?),
    };
    host::require_local(&data)?;
    Ok(data)
}

pub(crate) fn default_data_dir() -> Result<PathBuf, Failure> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    if let Some(data) = variable("XDG_DATA_HOME").map(PathBuf::from).filter(|d| d.is_absolute()) {
        return Ok(data.join("muster"));
    }
    let home = variable("HOME").map(PathBuf::from);
    home.map(|home| home.join(".local/share/muster")).ok_or_else(|| {
        Failure::usage("there is no home directory for data; set a directory with --data-dir")
    })
}

/// Returns a client of the coordinator. Starts Muster on this machine only if it has stopped by
/// itself.
pub fn connect(global: &Global) -> Result<Client, Failure> {
    if let Some(client) = configured_client(global)? {
        return Ok(client);
    }
    match local_endpoint(global)? {
        Some(endpoint) => local_client(global, &endpoint),
        None => Err(no_coordinator(&data_dir(global)?)),
    }
}

/// Like [`connect`], for a command that reports whether Muster runs.
pub(crate) fn connect_if_running(global: &Global) -> Result<Client, Failure> {
    if let Some(client) = configured_client(global)? {
        return Ok(client);
    }
    let data = data_dir(global)?;
    match Endpoint::find_running(&data) {
        Some(endpoint) => local_client(global, &endpoint),
        None if daemon::idle::is_recorded(&data) => Err(Failure::unreachable(
            ErrorCode::NO_COORDINATOR,
            "Muster has stopped for lack of work; a command such as `muster get` starts it again",
        )),
        None => Err(no_coordinator(&data)),
    }
}

fn no_coordinator(data: &Path) -> Failure {
    if Endpoint::file_exists(data) {
        return Failure::unreachable(
            ErrorCode::NO_COORDINATOR,
            "no coordinator runs here, because the last one has crashed or was killed; start it \
             again as before, such as with `muster up`, and it takes over the jobs that still run",
        );
    }
    Failure::unreachable(
        ErrorCode::NO_COORDINATOR,
        "no coordinator is configured and none runs here; start one with `muster up`, set one with \
         --server, or log in with `muster login`",
    )
}

/// Returns the endpoint of the data directory's daemon, which is started if it has stopped by
/// itself, or if `global` asks for that.
pub(crate) fn local_endpoint(global: &Global) -> Result<Option<Endpoint>, Failure> {
    let data = data_dir(global)?;
    // A daemon that starts removes the note, and one that stops leaves it, so it is read twice.
    let is_idle = || daemon::idle::is_recorded(&data);
    if !global.starts_daemon && !is_idle() {
        let endpoint = Endpoint::find_running(&data);
        if endpoint.is_some() || !is_idle() {
            return Ok(endpoint);
        }
    }
    find_or_start(global).map(Some)
}

/// As [`connect`], but starts a coordinator and an agent on this machine if necessary.
pub(crate) fn connect_or_start(global: &Global) -> Result<Client, Failure> {
    if let Some(client) = configured_client(global)? {
        return Ok(client);
    }
    local_client(global, &find_or_start(global)?)
}

fn find_or_start(global: &Global) -> Result<Endpoint, Failure> {
    default_daemon::request_directory(global)?;
    let in_directory = |data: &Path| {
        // The daemon of another machine can be neither probed on loopback nor started.
        let is_local = host::require_local(data).is_ok();
        let found =
            if is_local { Endpoint::find_responding(data) } else { Endpoint::find_running(data) };
        found.map_or_else(|| daemon::start(global, data), Ok)
    };
    host::start_in_directory(|| data_dir(global), in_directory)
}

/// Asks the coordinator for a command that also works without it. Returns `None` if it does not
/// answer in time.
pub(crate) async fn ask_briefly<T>(
    client: Client,
    ask: impl AsyncFnOnce(&Client) -> T,
) -> Option<T> {
    /// How long to look for a member of the coordinator that answers.
    const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
    /// The limit for a coordinator that accepts the connection and does not answer.
    const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

    let retry = RetryPolicy { timeout: RETRY_TIMEOUT, ..RetryPolicy::default() };
    let client = client.with_retry(retry).with_retry_callback(|_| ());
    tokio::time::timeout(ANSWER_TIMEOUT, ask(&client)).await.ok()
}

/// The pause before a broken stream is opened again.
pub(crate) const RECONNECT_PAUSE: Duration = Duration::from_millis(200);
/// How long to wait for a stopped daemon to be started again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);

/// Like [`connect_or_start`], for a client that lost its connection. Restarts a daemon that
/// crashed, but not one that was stopped.
pub(crate) fn reconnect_or_restart(global: &Global) -> Result<Client, Failure> {
    if configured_client(global)?.is_none() {
        let data = data_dir(global)?;
        let started = Instant::now();
        while !Endpoint::file_exists(&data) {
            if started.elapsed() > RESTART_TIMEOUT {
                let text =
                    "Muster was stopped; its ranks keep running, and `muster up` takes over again";
                return Err(Failure::unreachable(ErrorCode::NO_COORDINATOR, text));
            }
            std::thread::park_timeout(Duration::from_millis(100));
        }
    }
    connect_or_start(global)
}

/// Returns a client of the coordinator that a flag, the login or the Slurm job names, if any.
fn configured_client(global: &Global) -> Result<Option<Client>, Failure> {
    if let Some(session) = &global.slurm {
        return directory_client(&session.directory.path, &session.endpoint()?).map(Some);
    }
    if let Some(server) = &global.server {
        return client(server, credentials(global, server)?).map(Some);
    }
    let Some(login) = active_login(global)? else { return Ok(None) };
    let credentials = match &global.token_file {
        Some(path) => from_file(&login.server, path)?,
        None => login.credentials()?,
    };
    login_client(&login, credentials).map(Some)
}

/// Returns a client that goes on with the other members when the login's addresses fail.
fn login_client(login: &Login, credentials: Credentials) -> Result<Client, Failure> {
    let Some(mut known) = KnownMembers::load(login) else {
        return client(&login.server, credentials);
    };
    if known.is_outdated(Timestamp::now()) {
        known.refresh();
    }

    let order = match last_member::substitute(&login.server) {
        Some(member) if known.learned().contains(&member) => {
            last_member::move_to_front(&member, &login.server)
        }
        _ => last_member::preferred_order(&login.server),
    };
    let client = client_with_order(&login.server, &order, credentials)?;
    Ok(client.with_member_source(known.search()))
}

/// Returns the login, unless `--server` or `--data-dir` selects another coordinator.
pub(crate) fn active_login(global: &Global) -> Result<Option<Login>, Failure> {
    match (&global.server, &global.data_dir) {
        (Some(server), _) if is_tls(server) => {
            Ok(Login::load()?.filter(|login| login_applies(global, login, server)))
        }
        (Some(_), _) => Ok(None),
        (None, None) => Login::load(),
        (None, Some(data)) => {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| warn_if_variable_hides_login(data));
            Ok(None)
        }
    }
}

/// Unlike `--data-dir`, the variable is easy to forget in a shell's profile.
fn warn_if_variable_hides_login(data: &Path) {
    let is_from_variable = std::env::var_os("MUSTER_DATA_DIR").as_deref() == Some(data.as_os_str());
    if is_from_variable && matches!(Login::load(), Ok(Some(_))) {
        print_message(
            "warning: while MUSTER_DATA_DIR is set, commands use the Muster on this machine and \
             ignore your login; unset it to use the cluster",
        );
    }
}

/// Whether the login is used for `--server`. At other addresses than the login's own, all other
/// credentials take precedence.
fn login_applies(global: &Global, login: &Login, server: &str) -> bool {
    if login.server == server {
        return true;
    }
    let is_operator =
        data_dir(global).is_ok_and(|data| exists(&muster_trust::paths::operator_path(&data)));
    if is_operator || global.token_file.is_some() {
        return false;
    }

    let probe = || KnownMembers::load(login).is_some_and(|known| known.may_include(server));
    *global.is_login_cluster.get_or_init(probe)
}

/// Returns the addresses at which the holder of a new user token should log in: those that this
/// command was given, and the other members that it reaches.
pub(crate) fn addresses_for_login(global: &Global, client: &Client, token: &str) -> String {
    let configured = global.server.clone();
    let configured = configured.or_else(|| Some(active_login(global).ok()??.server));
    let configured = configured.unwrap_or_else(|| client.address());
    let servers = last_member::split(&configured).collect::<Vec<_>>().join(",");
    match UserToken::parse(token) {
        Ok(token) if is_tls(&servers) => with_reachable_members(&servers, token.ca),
        _ => servers,
    }
}

/// Returns a client of the coordinator that runs on the data directory.
fn local_client(global: &Global, endpoint: &Endpoint) -> Result<Client, Failure> {
    if endpoint.is_loopback() {
        host::require_local(&data_dir(global)?)?;
    }
    let credentials = match &global.token_file {
        Some(path) => from_file(&endpoint.grpc, path)?,
        None => from_data_dir(&endpoint.grpc, &data_dir(global)?)?,
    };
    client(&endpoint.grpc, credentials)
}

/// Returns a client with the credentials in the data directory of a coordinator.
pub fn directory_client(data: &Path, endpoint: &Endpoint) -> Result<Client, Failure> {
    client(&endpoint.grpc, from_data_dir(&endpoint.grpc, data)?)
}

fn client(server: &str, credentials: Credentials) -> Result<Client, Failure> {
    client_with_order(server, &last_member::preferred_order(server), credentials)
}

/// Returns a client that tries the addresses in `order`, and remembers its member for `server`.
fn client_with_order(
    server: &str,
    order: &str,
    credentials: Credentials,
) -> Result<Client, Failure> {
    let notice = |error: &Error| print_message(format!("{error}; retrying"));
    let client = Client::new(order, credentials)?.with_retry_callback(notice);
    let server = server.to_owned();
    Ok(client.with_member_callback(move |member| last_member::remember(&server, member)))
}

/// Returns the credentials for `--server`.
fn credentials(global: &Global, server: &str) -> Result<Credentials, Failure> {
    if let Some(path) = &global.token_file {
        return from_file(server, path);
    }
    if let Some(login) = active_login(global)? {
        return login.credentials();
    }
    from_data_dir(server, &data_dir(global)?)
}

pub(crate) fn is_tls(server: &str) -> bool {
    server.starts_with("https://")
}

/// Reads the credentials in a data directory: the operator's certificate or, without TLS, the
/// owner's token.
fn from_data_dir(server: &str, data: &Path) -> Result<Credentials, Failure> {
    if !is_tls(server) {
        return from_file(server, &muster_trust::paths::token_path(data));
    }
    let path = muster_trust::paths::operator_path(data);
    if !exists(&path) {
        return Err(Failure::usage(format!(
            "{server} uses TLS, and you have no credentials for it: log in with `muster login`, \
             set a user token with --token-file, or, on a member's machine, its --data-dir"
        )));
    }
    let identity = Identity::load(&path).map_err(|error| unauthenticated(&error))?;
    identity
        .map(|identity| Credentials::identity(&identity))
        .ok_or_else(|| unauthenticated(&"it is gone"))
}

pub(crate) fn unauthenticated(error: &dyn std::fmt::Display) -> Failure {
    Failure::unreachable(ErrorCode::UNAUTHENTICATED, error.to_string())
}

/// Reads the credentials in a token file: a user token or, without TLS, the owner's token.
fn from_file(server: &str, path: &Path) -> Result<Credentials, Failure> {
    let token = read_token(path)?;
    if UserToken::has_prefix(&token) {
        return if is_tls(server) {
            user(&token)
        } else {
            let token = UserToken::parse(&token).map_err(|error| unauthenticated(&error))?;
            plain_credentials(&token.bearer())
        };
    }
    if JoinToken::has_prefix(&token) {
        return Err(Failure::usage(format!(
            "{} has a join token, not a user token: use it with --join-token-file of `muster \
             agent` or `muster coordinator`",
            path.display()
        )));
    }
    if is_tls(server) {
        return Err(Failure::usage(format!(
            "{} has no user token, which {server} requires; create one with `muster token create \
             --user` on a member",
            path.display()
        )));
    }
    plain_credentials(&token)
}

fn plain_credentials(token: &str) -> Result<Credentials, Failure> {
    Credentials::plain(token).ok_or_else(|| unauthenticated(&"the token has invalid characters"))
}

/// Reads a token file; `-` is standard input.
pub fn read_token(path: &Path) -> Result<String, Failure> {
    let failed = |error: &dyn std::fmt::Display| {
        Failure::unreachable(
            ErrorCode::UNAUTHENTICATED,
            format!(
                "the token {} cannot be read: {error}; set another one with --token-file: the \
                 owner's is in the coordinator's data directory, and `muster token create` creates \
                 others",
                path.display()
            ),
        )
    };
    let token = if path == Path::new("-") {
        let mut token = String::new();
        std::io::stdin()
            .take(1 << 16)
            .read_to_string(&mut token)
            .map_err(|error| failed(&error))?;
        token
    } else {
        read_private(path).map_err(|error| failed(&error))?
    };
    let token = token.trim();
    if token.is_empty() {
        return Err(failed(&"it is empty"));
    }
    Ok(token.to_owned())
}

/// Reconnects to the coordinator. Restarts it if it is the one on this machine.
#[derive(Debug, Clone)]
pub(crate) struct Reconnect {
    pub(crate) global: Global,
}

impl Reconnect {
    pub(crate) fn new(global: &Global) -> Self {
        Self { global: global.clone() }
    }

    /// Connects to the coordinator.
    pub(crate) async fn client(&self) -> Result<Client, Failure> {
        self.connect_with(connect_or_start).await
    }

    /// Connects after the connection broke.
    pub(crate) async fn reconnect(&self) -> Result<Client, Failure> {
        self.connect_with(reconnect_or_restart).await
    }

    async fn connect_with(
        &self,
        connect: fn(&Global) -> Result<Client, Failure>,
    ) -> Result<Client, Failure> {
        let global = self.global.clone();
        let connected = tokio::task::spawn_blocking(move || connect(&global)).await;
        connected.unwrap_or_else(|error| {
            Err(Failure::unreachable(ErrorCode::NO_COORDINATOR, error.to_string()))
        })
    }
}

/// Returns the `HOST:PORT` of a member, which may be written as a URL.
pub fn address_of(member: &str) -> String {
    let member = member.trim();
    member.split_once("://").map_or(member, |(_, rest)| rest).trim_end_matches('/').to_owned()
}
