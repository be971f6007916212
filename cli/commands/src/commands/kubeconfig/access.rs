//! Finds the address, the authority and the credentials with which other programs reach a cluster.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use muster_client::{Client, Credentials};
use muster_model::ErrorCode;
use muster_trust::{CaCertificate, ClusterInfo, Fingerprint, ServerTrust, UserToken};

use crate::args::Global;
use crate::connect::{
    active_login, address_of, data_dir, local_endpoint, read_token, unauthenticated,
};
use crate::daemon::Endpoint;
use crate::exit::Failure;
use crate::known_members::working_addresses;
use crate::last_member::preferred_order;
use crate::login::Login;
use crate::output::print_message;

/// What a client of the HTTP APIs or the gateway needs.
pub(crate) struct Access {
    /// The `HOST:PORT` of the HTTP APIs.
    pub(crate) address: String,
    pub(crate) authority: CaCertificate,
    /// The URL of the gateway.
    pub(crate) gateway: String,
    pub(crate) user: User,
}

/// Where the credentials come from.
pub(crate) enum User {
    /// A bearer token from a file.
    Token(String),
    /// The stored login, which may be renewed.
    Login(Login),
    /// The operator's certificate in this data directory.
    Operator(PathBuf),
}

impl Access {
    /// Selects the cluster as other commands do: by `--server`, the login, or the data directory.
    /// `address` replaces the address of the HTTP APIs.
    pub(crate) async fn find(global: &Global, address: Option<&str>) -> Result<Self, Failure> {
        let login = active_login(global)?;
        if let Some(login) = &login
            && global.server.is_none()
            && let Ok(data) = data_dir(global)
            && Endpoint::find_running(&data).is_some()
        {
            print_message(format!(
                "using your login to {}; for the coordinator on this machine, add --data-dir {}",
                login.server,
                data.display()
            ));
        }

        let server = global.server.clone().filter(|server| server.starts_with("https://"));
        let server = server.or_else(|| login.as_ref().map(working_addresses));

        match (server, &global.token_file, login) {
            (Some(server), Some(file), _) => {
                let text = read_token(file)?;
                check_credentials(global, &server, crate::login::user(&text)?).await?;
                let token = user_token(&text)?;
                Self::of_remote(&server, token.ca, User::Token(token.bearer()), address).await
            }
            (Some(server), None, Some(login)) => {
                check_credentials(global, &server, login.credentials()?).await?;
                Self::of_remote(&server, login.authority()?, User::Login(login), address).await
            }
            _ => Self::of_data_dir(global, address),
        }
    }

    /// Uses the first member whose gRPC port answers and also serves the HTTP APIs.
    async fn of_remote(
        servers: &str,
        authority: Fingerprint,
        user: User,
        address: Option<&str>,
    ) -> Result<Self, Failure> {
        let mut failure = Failure::usage("no server is named");
        let mut refusal = None;
        for url in preferred_order(servers).split(',') {
            match ClusterInfo::fetch(url, &ServerTrust::Pinned(authority)).await {
                Ok(cluster) if !cluster.serves_http_apis && address.is_none() => {
                    refusal = Some(Failure::usage(format!(
                        "{url} serves the Kubernetes API only at the address of its --http-listen. \
                         If you can reach that address, or a tunnel to it, name it with \
                         --server-address HOST:PORT; otherwise ask an admin to start the members \
                         without --http-listen"
                    )));
                }
                Ok(ClusterInfo { authority, gateway, .. }) => {
                    let address = address.map_or_else(|| address_of(url), str::to_owned);
                    return Ok(Self { address, authority, gateway, user });
                }
                Err(error) => failure = error.into(),
            }
        }
        Err(refusal.unwrap_or(failure))
    }

    fn of_data_dir(global: &Global, address: Option<&str>) -> Result<Self, Failure> {
        let data = data_dir(global)?;
        let Some(endpoint) = local_endpoint(global)? else {
            return Err(Failure::unreachable(
                ErrorCode::NO_COORDINATOR,
                format!(
                    "you are not logged in, and no coordinator is running on {}: log in with \
                     `muster login`, start one with `muster up`, or, on a member's machine, set \
                     its data directory with --data-dir",
                    data.display()
                ),
            ));
        };

        if let Some(server) = global.server.as_ref().filter(|server| **server != endpoint.grpc) {
            print_message(format!(
                "you have no login for {server}, so this is for the coordinator on {}",
                data.display()
            ));
        }

        let is_tls = endpoint.grpc.starts_with("https://");
        let authority =
            CaCertificate::read(&muster_trust::paths::https_authority_path(&data, is_tls))
                .map_err(|error| unauthenticated(&error))?;
        let user = match (&global.token_file, is_tls) {
            (Some(file), _) => User::Token(bearer_in(file, is_tls)?),
            (None, false) => {
                User::Token(bearer_in(&muster_trust::paths::token_path(&data), false)?)
            }
            (None, true) => User::Operator(data),
        };
        let address = address.map_or_else(|| reachable_address(&endpoint), str::to_owned);
        Ok(Self { address, authority, gateway: endpoint.gateway, user })
    }
}

/// With credentials that do not work, the user's team is unknown, and the configuration would
/// silently name `default`.
async fn check_credentials(
    global: &Global,
    servers: &str,
    credentials: Credentials,
) -> Result<(), Failure> {
    if !global.has_checked_credentials {
        Client::new(&preferred_order(servers), credentials)?.who_am_i().await?;
    }
    Ok(())
}

/// Returns the address of the HTTP listener, unless only that of the gRPC API works elsewhere.
fn reachable_address(endpoint: &Endpoint) -> String {
    let Endpoint { http, grpc, .. } = endpoint;
    let is_local = |url: &str| {
        let address = address_of(url).parse::<SocketAddr>();
        address.is_ok_and(|address| address.ip().is_loopback() || address.ip().is_unspecified())
    };
    let use_grpc = is_local(http) && !is_local(grpc) && endpoint.grpc_serves_http;
    address_of(if use_grpc { grpc } else { http })
}

pub(crate) fn user_token(text: &str) -> Result<UserToken, Failure> {
    UserToken::parse(text).map_err(|error| unauthenticated(&error))
}

fn bearer_in(file: &Path, is_tls: bool) -> Result<String, Failure> {
    let token = read_token(file)?;
    if UserToken::has_prefix(&token) {
        return Ok(user_token(&token)?.bearer());
    }
    if is_tls {
        return Err(Failure::usage(format!(
            "{} has no user token; create one with `muster token create --user`",
            file.display()
        )));
    }
    Ok(token)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_kubeconfig_names_loopback_only_if_the_cluster_has_no_other_address() {
        for (http, grpc, expected) in [
            ("http://127.0.0.1:7451", "http://127.0.0.1:7450", "127.0.0.1:7451"),
            ("http://127.0.0.1:7451", "https://127.0.0.1:7450", "127.0.0.1:7451"),
            ("http://127.0.0.1:7451", "https://10.0.0.1:7450", "10.0.0.1:7450"),
            ("https://0.0.0.0:7451", "https://gpu-1:7450", "gpu-1:7450"),
            ("https://10.0.0.1:7451", "https://10.0.0.1:7450", "10.0.0.1:7451"),
        ] {
            let endpoint = json!({"pid": 1, "http": http, "grpc": grpc, "grpc_serves_http": true});
            assert_eq!(reachable_address(&serde_json::from_value(endpoint).unwrap()), expected);
        }
    }

    #[test]
    fn the_grpc_port_of_an_older_daemon_is_not_named() {
        let endpoint = json!({"pid": 1, "http": "http://[::1]:7451", "grpc": "https://gpu-1:7450"});
        assert_eq!(reachable_address(&serde_json::from_value(endpoint).unwrap()), "[::1]:7451");
    }
}
