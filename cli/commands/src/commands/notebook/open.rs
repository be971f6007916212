//! Opens a notebook for a browser or an editor, through a proxy on loopback if the coordinator is
//! elsewhere.

use muster_client::{Client, NotebookProxy, link_url};
use muster_model::ErrorCode;
use muster_model::routes::notebook::path;
use muster_proto::v1::NotebookLink;
use muster_service::Signals;
use serde_json::json;
use tokio::net::TcpListener;
use tonic::{Code, Status};

use super::args::{NotebookName, OpenNotebook};
use crate::args::{Format, Global};
use crate::commands::web::show_link;
use crate::connect::{active_login, data_dir};
use crate::daemon::Endpoint;
use crate::exit::Failure;
use crate::known_members::KnownMembers;
use crate::output::{line, print_message, print_value};

/// A link, and the port on loopback at which it works.
pub(in crate::commands) struct Access {
    link: NotebookLink,
    port: u16,
    /// `None` if the port is that of the user's own gateway.
    proxy: Option<(NotebookProxy, TcpListener)>,
}

impl Access {
    /// Asks for a link. `name` is as in the gateway's paths.
    pub(in crate::commands) async fn request(
        global: &Global,
        client: &Client,
        name: &str,
    ) -> Result<Self, Failure> {
        let login = active_login(global)?;
        let is_owner = login.is_none() && global.token_file.is_none();
        let local_port = local_port(global, client)?;
        let local_port = if is_owner { local_port } else { None };
        let mut servers = vec![client.address()];
        if let Some(server) = &global.server {
            servers.push(server.clone());
        } else if let Some(login) = login {
            let known = KnownMembers::load(&login);
            servers.push(login.server);
            if let Some(known) = known {
                servers.extend_from_slice(known.learned());
            }
        }
        let proxy = NotebookProxy::new(&servers.join(","), &client.credentials());
        let link = proxy.link(&global.namespace, name).await.map_err(|status| failure(&status))?;
        if let Some(port) = local_port {
            return Ok(Self { link, port, proxy: None });
        }

        let listener = NotebookProxy::bind().await?;
        Ok(Self { link, port: listener.local_addr()?.port(), proxy: Some((proxy, listener)) })
    }

    pub(in crate::commands) fn browser_url(&self) -> String {
        link_url(&self.link, self.port)
    }

    pub(in crate::commands) fn has_proxy(&self) -> bool {
        self.proxy.is_some()
    }

    /// Runs the proxy until the future is dropped. Returns at once if there is none.
    pub(in crate::commands) async fn serve(self) -> Result<(), Failure> {
        if let Some((proxy, listener)) = self.proxy {
            proxy.serve(listener).await?;
        }
        Ok(())
    }
}

pub(super) async fn open(
    global: &Global,
    client: &Client,
    args: &OpenNotebook,
) -> Result<(), Failure> {
    let name = &args.notebook.name;
    let access = Access::request(global, client, name).await?;
    let signals = Signals::listen()?;
    show_link(&access.browser_url(), args.notebook.output.output, args.no_open)?;
    serve_until_interrupted(access, signals, name).await
}

/// Prints a URL with a token, as Jupyter's clients expect it.
pub(super) async fn print_url(
    global: &Global,
    client: &Client,
    args: &NotebookName,
) -> Result<(), Failure> {
    let name = &args.name;
    let access = Access::request(global, client, name).await?;
    let token = &access.link.token;

    // Unlike browsers, other programs may not resolve the notebook's own name below `localhost`.
    let server = format!("http://127.0.0.1:{}{}/", access.port, path(&global.namespace, name));
    let url = format!("{server}?token={token}");
    let signals = Signals::listen()?;
    match args.output.output {
        format @ (Format::Json | Format::Yaml) => {
            print_value(&json!({"url": url, "server": server, "token": token}), format)?;
        }
        _ => line(url),
    }
    print_message("the URL works for a week, and only for your own programs on this machine");
    serve_until_interrupted(access, signals, name).await
}

async fn serve_until_interrupted(
    access: Access,
    mut signals: Signals,
    name: &str,
) -> Result<(), Failure> {
    if access.has_proxy() {
        print_message(format!(
            "serving notebook {name}; Ctrl-C stops this proxy, but not the notebook"
        ));
    }
    tokio::select! {
        served = access.serve() => served,
        _ = signals.next() => Ok(()),
    }
}

/// Returns the port of the gateway, if the client talks to the data directory's own coordinator and
/// that gateway is on loopback.
fn local_port(global: &Global, client: &Client) -> Result<Option<u16>, Failure> {
    let endpoint = Endpoint::find_running(&data_dir(global)?);
    let endpoint =
        endpoint.filter(|endpoint| global.server.is_none() || client.address() == endpoint.grpc);
    Ok(endpoint
        .and_then(|endpoint| endpoint.gateway.strip_prefix("http://127.0.0.1:")?.parse().ok()))
}

fn failure(status: &Status) -> Failure {
    match status.code() {
        Code::PermissionDenied => Failure::refused(ErrorCode::PERMISSION_DENIED, status.message()),
        Code::NotFound => Failure::not_found(status.message()),
        _ => Failure::unreachable(ErrorCode::NO_COORDINATOR, status.message()),
    }
}
