//! Accepts connections, with TLS 1.3 or without, so that no client can starve the others.
//!
//! A connection is accepted once the client has completed the TLS handshake and sent its first
//! bytes. Until then it is pending. The number of pending connections is limited, in total and per
//! address; connections beyond that are closed at once. Clients with a certificate of the cluster
//! have a limit of their own, which others cannot use up.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use muster_service::Backoff;
use parking_lot::{Mutex, MutexGuard};
use rustls::server::{Acceptor, ServerConfig};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::{debug, warn};

use crate::connection::{Connection, Peer, Stream};
use crate::identity::Identity;
use crate::site::SiteCertificates;
use crate::subject::Subject;
use crate::tls;

/// How many connections a listener accepts, and how long it waits for each.
#[derive(Debug, Clone, Copy)]
pub struct ListenerLimits {
    /// Open connections with a certificate of the cluster.
    pub authenticated: usize,
    /// Other open connections.
    pub anonymous: usize,
    /// Connections before their first bytes.
    pub pending: usize,
    /// How many of those may come from one address, except loopback.
    pub pending_per_address: usize,
    /// How long a connection may be pending.
    pub timeout: Duration,
    /// How many first bytes to wait for: the preface of HTTP/2 has 24 (RFC 9113, section 3.4).
    pub first_bytes: usize,
    /// The protocols, as in ALPN (RFC 7301), the preferred one first.
    pub protocols: &'static [&'static [u8]],
}

impl ListenerLimits {
    /// Returns the limits for a gRPC server.
    pub fn grpc() -> Self {
        Self {
            authenticated: 16_384,
            anonymous: 4_096,
            pending: 1_024,
            pending_per_address: 256,
            timeout: Duration::from_secs(10),
            first_bytes: 24,
            protocols: &[tls::H2],
        }
    }

    /// Returns the limits for a gRPC server that also serves HTTP/1.1. gRPC clients offer only
    /// HTTP/2, so preferring HTTP/1.1 tells all other clients apart in the handshake.
    pub fn grpc_and_http1() -> Self {
        Self { protocols: &[tls::HTTP1, tls::H2], ..Self::grpc() }
    }

    /// Returns the limits for a server of HTTP/2 and HTTP/1.1.
    pub fn http() -> Self {
        Self {
            // With HTTP/1.1, each watch takes a connection.
            authenticated: 4_096,
            anonymous: 4_096,
            first_bytes: 1,
            protocols: &[tls::H2, tls::HTTP1],
            ..Self::grpc()
        }
    }
}

/// Counts a listener's connections.
#[derive(Debug)]
pub struct ConnectionCounts {
    authenticated: Arc<Semaphore>,
    anonymous: Arc<Semaphore>,
    capacity: usize,
    accepted: AtomicU64,
    over_limit: AtomicU64,
    timed_out: AtomicU64,
    failed: AtomicU64,
}

impl ConnectionCounts {
    fn new(limits: &ListenerLimits) -> Self {
        Self {
            authenticated: Arc::new(Semaphore::new(limits.authenticated)),
            anonymous: Arc::new(Semaphore::new(limits.anonymous)),
            capacity: limits.authenticated + limits.anonymous,
            accepted: AtomicU64::new(0),
            over_limit: AtomicU64::new(0),
            timed_out: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        }
    }

    /// Connections that are open now.
    pub fn open(&self) -> usize {
        let free = self.authenticated.available_permits() + self.anonymous.available_permits();
        self.capacity.saturating_sub(free)
    }

    /// Connections that were accepted.
    pub fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Connections that were closed because of a limit.
    pub fn over_limit(&self) -> u64 {
        self.over_limit.load(Ordering::Relaxed)
    }

    /// Connections that sent nothing in time.
    pub fn timed_out(&self) -> u64 {
        self.timed_out.load(Ordering::Relaxed)
    }

    /// Connections whose TLS handshake failed.
    pub fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// A bound listener that does not accept connections yet.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    identity: Option<Identity>,
    site: SiteCertificates,
    is_browser_host: fn(&str) -> bool,
    allows_plain: bool,
    limits: ListenerLimits,
}

/// The accepted connections.
#[derive(Debug)]
pub struct Incoming {
    connections: mpsc::UnboundedReceiver<Connection>,
    counts: Arc<ConnectionCounts>,
}

/// The state that all handshakes of a listener share.
struct Handshakes {
    tls: Option<Tls>,
    allows_plain: bool,
    limits: ListenerLimits,
    counts: Arc<ConnectionCounts>,
    accepted: mpsc::UnboundedSender<Connection>,
}

struct Tls {
    config: Arc<ServerConfig>,
    browser_config: Arc<ServerConfig>,
    is_browser_host: fn(&str) -> bool,
    cluster: String,
}

impl Tls {
    async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let is_for_browser = start.client_hello().server_name().is_some_and(self.is_browser_host);
        let config = if is_for_browser { &self.browser_config } else { &self.config };
        start.into_stream(Arc::clone(config)).await
    }
}

/// The first byte of a connection with TLS (RFC 8446, section 5.1): a record with a handshake
/// message.
const TLS_HANDSHAKE: u8 = 22;

/// The kernel reduces it to `net.core.somaxconn`, which is 4,096 by default.
const LISTEN_BACKLOG: i32 = 4_096;

const ACCEPT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

impl Listener {
    /// Accepts connections without TLS, for loopback.
    pub fn plain(socket: TcpListener, limits: ListenerLimits) -> Self {
        let site = SiteCertificates::default();
        Self {
            socket,
            identity: None,
            site,
            is_browser_host: |_| false,
            allows_plain: true,
            limits,
        }
    }

    /// Accepts only TLS connections.
    pub fn tls(socket: TcpListener, identity: &Identity, limits: ListenerLimits) -> Self {
        Self { allows_plain: false, ..Self::tls_or_plain(socket, identity, limits) }
    }

    /// Accepts connections with and without TLS on one port, for loopback. Services must check
    /// [`Peer::is_tls`].
    pub fn tls_or_plain(socket: TcpListener, identity: &Identity, limits: ListenerLimits) -> Self {
        Self { identity: Some(identity.clone()), ..Self::plain(socket, limits) }
    }

    /// Presents the site's certificates to clients that ask for one of their names.
    #[must_use]
    pub fn with_site_certificates(self, site: &SiteCertificates) -> Self {
        Self { site: site.clone(), ..self }
    }

    /// Does not ask for a client certificate at the host names that `is_browser_host` selects.
    /// Chromium cancels a WebSocket whose handshake asks for one, unless the same host has asked
    /// before. It has not if the page came over the HTTP/2 connection of another host.
    #[must_use]
    pub fn with_browser_hosts(self, is_browser_host: fn(&str) -> bool) -> Self {
        Self { is_browser_host, ..self }
    }

    /// Starts to accept connections, as long as the returned future is polled.
    pub fn open(self) -> (Incoming, impl Future<Output = Infallible> + Send + use<>) {
        // Tokio's backlog of 128 overflows when many clients connect at once, as after a change of
        // leader. The kernel then delays their connections by seconds, or resets them.
        if let Err(error) = rustix::net::listen(&self.socket, LISTEN_BACKLOG) {
            warn!(%error, "cannot enlarge the backlog of connections");
        }
        // The connections' permits limit this queue. A handshake must not wait for room in it,
        // because it would still count as pending, and a busy server would refuse new clients.
        let (accepted, connections) = mpsc::unbounded_channel();
        let counts = Arc::new(ConnectionCounts::new(&self.limits));
        let tls = self.identity.as_ref().map(|identity| Tls {
            config: tls::server(identity, self.site.clone(), self.limits.protocols),
            browser_config: tls::server_for_browsers(identity, self.site, self.limits.protocols),
            is_browser_host: self.is_browser_host,
            cluster: identity.cluster().to_owned(),
        });
        let handshakes = Arc::new(Handshakes {
            tls,
            allows_plain: self.allows_plain,
            limits: self.limits,
            counts: Arc::clone(&counts),
            accepted,
        });
        (Incoming { connections, counts }, accept(self.socket, handshakes))
    }
}

impl Incoming {
    /// The listener's counters.
    pub fn counts(&self) -> Arc<ConnectionCounts> {
        Arc::clone(&self.counts)
    }

    /// The next connection; `None` once the listener is closed.
    pub async fn next(&mut self) -> Option<Connection> {
        self.connections.recv().await
    }
}

impl tokio_stream::Stream for Incoming {
    type Item = io::Result<Connection>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().connections.poll_recv(context).map(|connection| connection.map(Ok))
    }
}

/// The number of pending connections per address.
#[derive(Debug, Clone, Default)]
struct Pending(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

/// Counts as one pending connection until it is dropped.
struct PendingGuard {
    pending: Pending,
    address: IpAddr,
}

impl Pending {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<IpAddr, usize>> {
        self.0.lock()
    }

    /// Adds a connection, unless its address has reached the limit. Loopback has none, because all
    /// local clients share that address.
    fn add(&self, address: IpAddr, limit: usize) -> Option<PendingGuard> {
        let mut pending = self.lock();
        let count = pending.entry(address).or_default();
        if *count >= limit && !address.is_loopback() {
            return None;
        }
        *count += 1;
        Some(PendingGuard { pending: self.clone(), address })
    }
}

impl Drop for PendingGuard {
    fn drop(&mut self) {
        let mut pending = self.pending.lock();
        if let Some(count) = pending.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                pending.remove(&self.address);
            }
        }
    }
}

async fn accept(socket: TcpListener, handshakes: Arc<Handshakes>) -> ! {
    let mut running = JoinSet::new();
    let pending = Pending::default();
    let mut backoff = ACCEPT_BACKOFF;
    loop {
        let accepted = tokio::select! {
            // Remove finished handshakes first, so that they do not count as pending.
            biased;
            Some(_) = running.join_next() => continue,
            accepted = socket.accept() => accepted,
        };

        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Without a pause, running out of file descriptors would cause a busy loop.
                if backoff.failures() == 0 {
                    warn!(%error, "cannot accept connections; retrying");
                }
                backoff.wait().await;
                continue;
            }
        };

        backoff.reset();
        let guard = pending.add(address.ip(), handshakes.limits.pending_per_address);
        if guard.is_none() || running.len() >= handshakes.limits.pending {
            count(&handshakes.counts.over_limit);
            continue;
        }

        let handshakes = Arc::clone(&handshakes);
        running.spawn(async move {
            let _guard = guard;
            let handshake = handshakes.handshake(stream, address);
            let Ok(connection) = tokio::time::timeout(handshakes.limits.timeout, handshake).await
            else {
                count(&handshakes.counts.timed_out);
                debug!(%address, "closed a connection that sent nothing in time");
                return;
            };
            let Some(connection) = connection else { return };
            count(&handshakes.counts.accepted);
            // Fails when the server has stopped.
            let _ = handshakes.accepted.send(connection);
        });
    }
}

impl Handshakes {
    async fn handshake(&self, stream: TcpStream, address: SocketAddr) -> Option<Connection> {
        stream.set_nodelay(true).ok()?;
        let at = stream.local_addr().ok()?;
        let mut tls = self.tls.as_ref();
        if self.allows_plain && tls.is_some() {
            let mut first = [0];
            stream.peek(&mut first).await.ok()?;
            if first[0] != TLS_HANDSHAKE {
                tls = None;
            }
        }

        let (mut stream, subject) = match tls {
            None => (Stream::Plain(stream), None),
            Some(tls @ Tls { cluster, .. }) => {
                let stream = match tls.accept(stream).await {
                    Ok(stream) => stream,
                    Err(error) => {
                        count(&self.counts.failed);
                        debug!(%address, %error, "a TLS handshake failed");
                        return None;
                    }
                };

                let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
                let subject = match certificate.map(|der| Subject::with_issuance(der, cluster)) {
                    None => None,
                    Some(Ok(subject)) => Some(subject),
                    Some(Err(error)) => {
                        count(&self.counts.failed);
                        debug!(%address, %error, "refused a certificate");
                        return None;
                    }
                };

                (Stream::Tls(Box::new(stream)), subject)
            }
        };

        let permit = self.permit(subject.is_some())?;
        let mut first = vec![0; self.limits.first_bytes];
        stream.read_exact(&mut first).await.ok()?;
        let (subject, issued) = subject.unzip();
        let issued = issued.unwrap_or_default();
        let peer = Peer { address, at, subject, issued, is_tls: tls.is_some() };
        Some(Connection { stream, first, read: 0, peer, _permit: permit })
    }

    fn permit(&self, is_authenticated: bool) -> Option<OwnedSemaphorePermit> {
        // Without TLS there are no certificates, and all clients share the larger limit.
        let ConnectionCounts { authenticated, anonymous, .. } = &*self.counts;
        let limit = if is_authenticated || self.tls.is_none() { authenticated } else { anonymous };
        let permit = Arc::clone(limit).try_acquire_owned().ok();
        if permit.is_none() {
            count(&self.counts.over_limit);
        }
        permit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_use_up_the_limit_of_all() {
        let pending = Pending::default();
        let [attacker, other, local]: [IpAddr; 3] =
            ["192.0.2.1", "192.0.2.2", "127.0.0.1"].map(|text| text.parse().unwrap());
        let taken: Vec<_> = (0..5).filter_map(|_| pending.add(attacker, 3)).collect();
        assert_eq!(taken.len(), 3);
        assert!(pending.add(other, 3).is_some());
        assert_eq!((0..5).filter_map(|_| pending.add(local, 3)).count(), 5);
        drop(taken);
        assert!(pending.add(attacker, 3).is_some());
        assert!(pending.lock().is_empty());
    }
}
