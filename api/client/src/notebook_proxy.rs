//! Carries the connections of a user's browser from a loopback port to any member, with that
//! user's credentials. It needs no port but the one that `muster` uses anyway.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use muster_proto::v1::notebooks_client::NotebooksClient;
use muster_proto::v1::{NotebookLink, NotebookLinkRequest};
use muster_trust::{Credentials, is_own_connection, is_transport_error};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::byte_stream::{BUFFER_BYTES, deliver, outbound};

/// A fixed port keeps open tabs working after the proxy has been restarted.
const DEFAULT_PORT: u16 = 7446;
/// The connect timeout, and the keep-alive interval and timeout, for connections to members.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);

type Client = NotebooksClient<InterceptedService<Channel, Credentials>>;

/// Returns the URL of a link, given a loopback port that leads to a gateway.
pub fn link_url(link: &NotebookLink, port: u16) -> String {
    format!("http://{}:{port}{}", link.host, link.target)
}

/// A client of the members' service for notebooks.
#[derive(Debug)]
pub struct NotebookProxy {
    members: Vec<Client>,
    /// The index of the member that has answered last.
    current: AtomicUsize,
}

impl NotebookProxy {
    /// Creates a proxy to the members at the comma-separated addresses or URLs in `servers`.
    pub fn new(servers: &str, credentials: &Credentials) -> Self {
        let dialer = credentials.dialer();
        let client = |url: &str| {
            let address = url.trim().trim_end_matches('/').rsplit('/').next()?;
            let endpoint = dialer
                .endpoint(address)
                .ok()?
                .connect_timeout(MEMBER_TIMEOUT)
                .http2_keep_alive_interval(MEMBER_TIMEOUT)
                .keep_alive_timeout(MEMBER_TIMEOUT);
            Some(NotebooksClient::with_interceptor(dialer.channel(&endpoint), credentials.clone()))
        };
        Self {
            members: servers.split(',').filter_map(client).collect(),
            current: AtomicUsize::new(0),
        }
    }

    /// Binds the proxy's usual port, or any other if that is taken.
    ///
    /// # Errors
    /// When no port is free.
    pub async fn bind() -> io::Result<TcpListener> {
        match TcpListener::bind((Ipv4Addr::LOCALHOST, DEFAULT_PORT)).await {
            Ok(listener) => Ok(listener),
            Err(_) => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await,
        }
    }

    /// Returns the indexes of the members in the order in which to try them.
    fn order(&self) -> Vec<usize> {
        let first = self.current.load(Ordering::Relaxed);
        let count = self.members.len();
        (0..count).map(|offset| (first + offset) % count).collect()
    }

    /// Asks for a link to a notebook.
    ///
    /// # Errors
    /// When no member answers, or the request is refused.
    pub async fn link(&self, namespace: &str, name: &str) -> Result<NotebookLink, Status> {
        let request = NotebookLinkRequest { namespace: namespace.into(), name: name.into() };
        let mut failure = Status::unavailable("no member of the coordinator is known");
        for index in self.order() {
            match self.members[index].clone().create_link(request.clone()).await {
                Err(status) if is_unreachable(&status) => failure = status,
                reply => return reply.map(tonic::Response::into_inner),
            }
        }
        Err(failure)
    }

    /// Serves the browsers of this process's user until the future is dropped.
    ///
    /// # Errors
    /// When the listener fails.
    pub async fn serve(self, listener: TcpListener) -> io::Result<()> {
        let proxy = Arc::new(self);
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => {
                    connections.spawn(Arc::clone(&proxy).carry(accepted?.0));
                }
                Some(_) = connections.join_next() => {}
            }
        }
    }

    async fn carry(self: Arc<Self>, mut browser: TcpStream) -> io::Result<()> {
        browser.set_nodelay(true)?;
        if !is_own_connection(browser.peer_addr()?, browser.local_addr()?).await {
            let message = "This port serves another user; run `muster notebook open` yourself.";
            return refuse(browser, "403 Forbidden", message).await;
        }

        let mut failure = String::new();
        for index in self.order() {
            let (mut local, remote) = tokio::io::duplex(BUFFER_BYTES);
            let (reader, writer) = tokio::io::split(remote);
            let inbound = match self.members[index].clone().browse(outbound(reader)).await {
                Ok(inbound) => inbound.into_inner(),
                Err(status) if is_unreachable(&status) => {
                    failure = status.message().to_owned();
                    continue;
                }
                Err(status) => return refuse(browser, "403 Forbidden", status.message()).await,
            };

            self.current.store(index, Ordering::Relaxed);
            let copy = tokio::io::copy_bidirectional(&mut browser, &mut local);
            let mut copy = std::pin::pin!(copy);
            return tokio::select! {
                copied = &mut copy => copied.map(drop),
                _ = deliver(inbound, writer) => copy.await.map(drop),
            };
        }

        let message =
            format!("No member of the coordinator responds ({failure}); try again shortly.");
        refuse(browser, "503 Service Unavailable", &message).await
    }
}

fn is_unreachable(status: &Status) -> bool {
    is_transport_error(status) || status.code() == Code::Unavailable
}

async fn refuse(mut browser: TcpStream, status: &str, message: &str) -> io::Result<()> {
    let head =
        format!("HTTP/1.1 {status}\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n");
    browser.write_all(format!("{head}{message}\n").as_bytes()).await?;
    browser.shutdown().await?;
    // Closing with an unread request would reset the connection before the response is read.
    let mut sink = tokio::io::sink();
    let _ = tokio::time::timeout(MEMBER_TIMEOUT, tokio::io::copy(&mut browser, &mut sink)).await;
    Ok(())
}
