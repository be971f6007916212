//! Opens a notebook in the browser, through a proxy on loopback if the coordinator is elsewhere.

use muster_client::Client;
use muster_gateway::{NotebookProxy, link_url};
use muster_model::ErrorCode;
use muster_service::Signals;
use tonic::{Code, Status};

use super::args::OpenNotebook;
use crate::args::Global;
use crate::commands::web::show_link;
use crate::connect::data_dir;
use crate::daemon::Endpoint;
use crate::exit::Failure;
use crate::login::Login;
use crate::output::print_message;

pub(super) async fn open(
    global: &Global,
    client: &Client,
    args: &OpenNotebook,
) -> Result<(), Failure> {
    let name = &args.notebook.name;
    let format = args.notebook.output.output;
    let login = Login::load()?.filter(|login| match &global.server {
        Some(server) => *server == login.server,
        None => global.data_dir.is_none(),
    });
    let is_owner = login.is_none() && global.token_file.is_none();
    let local_port = local_port(global, client)?;
    let local_port = if is_owner { local_port } else { None };
    let configured = global.server.clone().or(login.map(|login| login.server));
    let servers = format!("{},{}", client.address(), configured.unwrap_or_default());
    let proxy = NotebookProxy::new(&servers, &client.credentials());
    let link = proxy.link(&global.namespace, name).await.map_err(|status| failure(&status))?;
    if let Some(port) = local_port {
        return show_link(&link_url(&link, port), format, args.no_open);
    }

    let listener = NotebookProxy::bind().await?;
    let mut signals = Signals::listen()?;
    show_link(&link_url(&link, listener.local_addr()?.port()), format, args.no_open)?;
    print_message(format!(
        "serving notebook {name}; Ctrl-C stops this proxy, but not the notebook"
    ));
    tokio::select! {
        served = proxy.serve(listener) => served?,
        _ = signals.next() => {}
    }
    Ok(())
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
        Code::NotFound => Failure::refused(ErrorCode::NOT_FOUND, status.message()),
        _ => Failure::unreachable(ErrorCode::NO_COORDINATOR, status.message()),
    }
}
