//! `muster web`: a link to the web page, and a proxy on loopback if the coordinator is elsewhere.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{ExitCode, Stdio};

use clap::Args;
use muster_client::{Client, api};
use muster_service::Signals;
use muster_trust::PAGE_KEY_FILE;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::process::Command;

use super::Daemons;
use crate::args::{Format, Global, Output};
use crate::connect::{active_login, connect_or_start, data_dir};
use crate::daemon::{Endpoint, make_private};
use crate::exit::Failure;
use crate::known_members::working_addresses;
use crate::output::{line, print_message, print_value};
use crate::resolve::{Family, Intent, resolve};
use crate::target::{Target, get_request};

/// A fixed port keeps bookmarks and browser sessions valid.
const DEFAULT_PROXY_PORT: u16 = 7452;

/// `muster web`
#[derive(Debug, Args)]
pub(crate) struct Web {
    /// Open the page of this job, notebook, service, experiment or pipeline run.
    #[arg(value_name = "NAME")]
    pub(crate) job: Option<String>,
    /// Only print the link.
    #[arg(long)]
    pub(crate) no_open: bool,
    /// Serve the page on this port of 127.0.0.1 until Ctrl-C. For a coordinator on another machine
    /// the default is 7452, or any free port if that is taken.
    #[arg(long)]
    pub(crate) port: Option<u16>,
    #[command(flatten)]
    pub(crate) output: Output,
}

pub(super) async fn run(
    global: &Global,
    args: &Web,
    daemons: Daemons,
) -> Result<ExitCode, Failure> {
    let client = connect_or_start(global)?;
    let page = page(&client, global, args).await?;
    let data = data_dir(global)?;
    let login = active_login(global)?;
    let server = global.server.clone().or_else(|| login.as_ref().map(working_addresses));

    // The coordinator's own port always grants the rights of its owner, so other users need the
    // proxy.
    let is_owner = login.is_none() && global.token_file.is_none();
    if is_owner
        && args.port.is_none()
        && let Some(address) = local_page_address(&data, server.as_deref())
    {
        show(&(daemons.link_to_page)(&data, address, &page)?, args)?;
        return Ok(ExitCode::SUCCESS);
    }

    let server = server.unwrap_or_else(|| client.address());
    let listener = listen(args.port).await?;
    let folder = data.join("web-proxy");
    make_private(&folder)?;

    let address = listener.local_addr()?;
    let proxy = (daemons.serve_page)(&folder, listener, &server, client.credentials())?;
    // The proxy refuses links that are older than itself.
    let link = (daemons.link_to_page)(&folder, address, &page)?;
    let mut signals = Signals::listen()?;
    show(&link, args)?;
    print_message(format!("serving the page of {server}; Ctrl-C to stop"));
    tokio::select! {
        served = proxy => served?,
        _ = signals.next() => {}
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the route of the first page. Queries the coordinator, so that a wrong name or token is
/// reported in the terminal.
async fn page(client: &Client, global: &Global, args: &Web) -> Result<String, Failure> {
    let Some(job) = &args.job else {
        client.who_am_i().await?;
        return Ok("/".into());
    };
    let mut families = Family::ALL.to_vec();
    families.retain(|family| *family != Family::Replica);
    let Target { kind, name } =
        resolve(client, global, Target::parse(job), Intent::Use, &families).await?;
    let request = get_request(&kind, &global.namespace, &name);
    Ok(route(&client.get(request).await?.r#ref.unwrap_or_default()))
}

fn route(object: &api::Ref) -> String {
    let api::Ref { kind, namespace, name, .. } = object;
    match kind.as_str() {
        "Node" => format!("/nodes?filter={name}"),
        _ => format!("/{kind}/{namespace}/{name}"),
    }
}

/// Returns the URL of an object's page, unless that needs the proxy. It signs nobody in, so it may
/// appear in logs.
pub(super) fn permanent_link(global: &Global, object: &api::Ref) -> Option<String> {
    let origin = match active_login(global).ok()? {
        Some(login) => login.public_url?,
        None if global.token_file.is_some() => return None,
        None => {
            let address = local_page_address(&data_dir(global).ok()?, global.server.as_deref())?;
            format!("http://{address}")
        }
    };
    Some(format!("{}/#{}", origin.trim_end_matches('/'), route(object)))
}

/// Returns the address at which the data directory's coordinator serves the page, if it does and it
/// matches `server`.
fn local_page_address(data: &Path, server: Option<&str>) -> Option<SocketAddr> {
    let endpoint = Endpoint::find_running(data)?;
    if !muster_trust::exists(&data.join(PAGE_KEY_FILE))
        || server.is_some_and(|server| server != endpoint.grpc)
    {
        return None;
    }
    endpoint.http.strip_prefix("http://")?.parse().ok()
}

async fn listen(port: Option<u16>) -> Result<TcpListener, Failure> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    match (bind(port.unwrap_or(DEFAULT_PROXY_PORT)).await, port) {
        (Ok(listener), _) => Ok(listener),
        (Err(_), None) => Ok(bind(0).await?),
        (Err(error), Some(port)) => Err(Failure::usage(format!(
            "cannot listen on 127.0.0.1:{port}: {error}; choose another --port, or leave it out to \
             get a free one"
        ))),
    }
}

fn show(link: &str, args: &Web) -> Result<(), Failure> {
    show_link(link, args.output.output, args.no_open)
}

/// Prints a single-use link, and opens it in the browser.
pub(super) fn show_link(link: &str, format: Format, no_open: bool) -> Result<(), Failure> {
    match format {
        format @ (Format::Json | Format::Yaml) => print_value(&json!({"url": link}), format)?,
        _ => line(link),
    }
    if no_open || !open(link) {
        print_message(
            "open the link within ten minutes; it works once. From another machine, forward its \
             port with `ssh -L` first",
        );
    }
    Ok(())
}

/// Returns the program that opens links, if this machine has one.
pub(super) fn browser_program() -> Option<std::ffi::OsString> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let display = variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY"));
    variable("BROWSER").or(display.map(|_| "xdg-open".into()))
}

/// Starts the user's browser, if there is one.
pub(super) fn open(link: &str) -> bool {
    let Some(program) = browser_program() else { return false };
    let mut command = Command::new(program);
    command.arg(link).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // Ctrl-C stops the proxy, and not the browser.
    command.process_group(0).spawn().is_ok()
}
