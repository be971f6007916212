//! Binds the gateway's listener, and starts its tasks.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use muster_gateway::{AllowedHost, Gateway, NotebookDomain, NotebookSite, Parts, is_notebook_host};
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_trust::{Identity, Listener, ListenerLimits, SiteCertificates};
use tokio::net::TcpListener;
use tracing::{info, warn};

use crate::config::Config;
use crate::coordinator::{Error, listen, run_with_driver};
use crate::metrics::Metrics;

/// The default port. It lies below those of the APIs, because further members on one machine
/// usually take the ports above them.
const DEFAULT_PORT: u16 = 7447;
/// The file in the data directory with the port that the gateway has chosen, so that URLs survive
/// a restart.
const PORT_FILE: &str = "gateway-port";

const LISTENER_TASK: TaskKind =
    TaskKind { name: "gateway-listener", on_stop: OnStop::Wait, on_end: OnEnd::StopDaemon };
const GATEWAY_TASK: TaskKind =
    TaskKind { name: "gateway", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const AUTOSCALER_TASK: TaskKind =
    TaskKind { name: "autoscaler", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };

/// The settings of a member's gateway.
#[derive(Debug, Clone, Default)]
pub struct GatewayConfig {
    /// The listen address. The default is the IP address of the gRPC API, with a port that is free.
    pub listen: Option<SocketAddr>,
    /// The URL at which clients reach the gateway, if that is through a load balancer or a proxy.
    pub url: Option<String>,
    /// The private hosts that loggers and graphs may call.
    pub allowed_hosts: Vec<AllowedHost>,
    /// The domain under which browsers on other machines reach notebooks.
    pub notebook_domain: Option<NotebookDomain>,
}

/// A gateway whose socket is bound.
#[derive(Debug)]
pub(crate) struct BoundGateway {
    socket: TcpListener,
    pub(crate) site: NotebookSite,
    /// The hosts by which clients reach the listener: its own, that of `--gateway-url`, and
    /// those of notebooks.
    pub(crate) hosts: Vec<String>,
    pub(crate) url: String,
}

impl BoundGateway {
    /// Binds the listener. `http` is the address of the listener that serves the web page.
    pub(crate) async fn bind(config: &Config, http: SocketAddr) -> Result<Self, Error> {
        let socket = match config.gateway.listen {
            Some(address) if address.port() != 0 => listen(address, "--gateway-listen").await?,
            requested => choose_port(config, requested).await?,
        };
        let failed = |source| Error::Data { path: config.data.display().to_string(), source };
        let address = socket.local_addr().map_err(failed)?;
        let is_loopback = address.ip().is_loopback();
        let host = host_of(config, address.ip());
        let url = match &config.gateway.url {
            Some(url) => url.trim_end_matches('/').to_owned(),
            None if is_loopback => format!("http://{address}"),
            None if host.contains(':') => format!("https://[{host}]:{}", address.port()),
            None => format!("https://{host}:{}", address.port()),
        };
        let parsed = url.parse::<http::Uri>().unwrap_or_default();
        let shown = parsed.host().map(|shown| shown.trim_matches(['[', ']']).to_owned());
        let mut hosts = vec![host];
        hosts.extend(shown);
        hosts.dedup();

        let domain = config.gateway.notebook_domain.clone();
        hosts.extend(domain.as_ref().map(NotebookDomain::wildcard));
        let site = NotebookSite {
            local_port: is_loopback.then_some(address.port()),
            domain: domain.map(|domain| domain.with_default_port(parsed.port_u16())),
            page_url: page_url(config, http),
        };
        Ok(Self { socket, site, hosts, url })
    }

    /// Starts the gateway and the autoscaler. `identity` is the listener's certificate.
    pub(crate) fn start(
        self,
        parts: Parts,
        identity: &Identity,
        site_certificates: &SiteCertificates,
        metrics: &Metrics,
    ) -> Arc<Gateway> {
        info!(url = %self.url, "the gateway is listening");
        let tasks = parts.api.tasks.clone();
        let scaler =
            parts.scaler.clone().run(parts.api.driver.clone(), Arc::clone(&parts.api.calls));
        tasks.spawn(AUTOSCALER_TASK, run_with_driver(scaler));
        let gateway = Gateway::new(parts);
        tasks.spawn(GATEWAY_TASK, run_with_driver(Arc::clone(&gateway).run()));
        let new_listener =
            if self.site.local_port.is_some() { Listener::tls_or_plain } else { Listener::tls };
        let limits = ListenerLimits { anonymous: 16_384, ..ListenerLimits::http() };
        let listener =
            new_listener(self.socket, identity, limits).with_browser_hosts(is_notebook_host);
        let (incoming, accept_loop) = listener.with_site_certificates(site_certificates).open();
        metrics.track_listener("gateway", incoming.counts());
        let serving = Arc::clone(&gateway);
        tasks.spawn(LISTENER_TASK, async move {
            tokio::select! {
                () = serving.serve(incoming) => Ok::<(), io::Error>(()),
                never = accept_loop => never,
            }
        });
        gateway
    }
}

/// Binds the port of the previous start, the default port, or any other.
async fn choose_port(config: &Config, requested: Option<SocketAddr>) -> Result<TcpListener, Error> {
    let ip = requested.unwrap_or(config.grpc).ip();
    let file = config.data.join(PORT_FILE);
    let previous = std::fs::read_to_string(&file).ok().and_then(|text| text.parse::<u16>().ok());
    let mut socket = None;
    for port in previous.into_iter().chain(requested.is_none().then_some(DEFAULT_PORT)) {
        socket = TcpListener::bind((ip, port)).await.ok();
        if socket.is_some() {
            break;
        }
    }
    let socket = match socket {
        Some(socket) => socket,
        None => listen((ip, 0).into(), "--gateway-listen").await?,
    };
    let port = socket.local_addr().map_or(0, |address| address.port());
    if previous != Some(port) {
        if let Some(previous) = previous {
            warn!(previous, port, "the gateway's port is taken, so the URLs of services change");
        }
        // Without the file, only the port may change at the next start.
        let _ = std::fs::write(&file, port.to_string());
    }
    Ok(socket)
}

/// Returns the URL at which a browser on another machine reaches this member's web page.
fn page_url(config: &Config, http: SocketAddr) -> String {
    if let Some(url) = &config.public_url {
        return url.to_string();
    }
    let host = host_of(config, http.ip());
    if host.contains(':') {
        format!("https://[{host}]:{}", http.port())
    } else {
        format!("https://{host}:{}", http.port())
    }
}

fn host_of(config: &Config, ip: IpAddr) -> String {
    let advertised = config.advertise.as_deref().and_then(|address| address.rsplit_once(':'));
    match advertised {
        Some((host, _)) if !ip.is_loopback() && (ip.is_unspecified() || ip == config.grpc.ip()) => {
            host.trim_matches(['[', ']']).to_owned()
        }
        _ if !ip.is_unspecified() => ip.to_string(),
        _ if !config.grpc.ip().is_loopback() => config.grpc.ip().to_string(),
        _ => rustix::system::uname().nodename().to_string_lossy().to_ascii_lowercase(),
    }
}
