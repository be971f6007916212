//! Makes connections, and checks the server's certificate.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tower_service::Service;

use crate::certificate::{CaCertificate, Fingerprint};
use crate::identity::Identity;
use crate::tls::{self, TrustAnchor};

/// How much of a stream may be on its way. It fills a fast link with a long round trip.
const WINDOW_BYTES: u32 = 8 << 20;
/// How many streams whose readers have paused it takes to block a connection.
const MAX_PAUSED_STREAMS: u32 = 4;
/// Frames of the default size of 16 kB cost a system call each.
const FRAME_BYTES: u32 = 256 << 10;

/// The server name in every member's certificate. Clients check it whatever address they connect
/// to, because members can move to other addresses.
pub const SERVER_NAME: &str = "coordinator.muster.internal";

/// The server name in every agent's certificate. Agents can serve other agents, but cannot act as
/// the coordinator.
pub const AGENT_NAME: &str = "agent.muster.internal";

/// An invalid address.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is not an address: use HOST:PORT or [IPv6]:PORT")]
pub struct AddressError(pub String);

/// Makes connections; cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Dialer {
    tls: Option<Tls>,
}

/// The client's configuration, and the name that the server's certificate must have.
#[derive(Debug, Clone)]
struct Tls {
    config: Arc<ClientConfig>,
    name: &'static str,
}

impl Tls {
    fn to_members(anchor: TrustAnchor, identity: Option<&Identity>) -> Option<Self> {
        Some(Self { config: tls::client(anchor, identity), name: SERVER_NAME })
    }
}

impl Dialer {
    /// Connects without TLS, for loopback.
    pub fn plain() -> Self {
        Self { tls: None }
    }

    /// Connects to the members of the identity's cluster, with its certificate.
    pub fn with_identity(identity: &Identity) -> Self {
        let anchor = TrustAnchor::Ca(identity.ca().clone());
        Self { tls: Tls::to_members(anchor, Some(identity)) }
    }

    /// Connects without a client certificate to members whose certificates this authority has
    /// signed.
    pub fn trusting(ca: &CaCertificate) -> Self {
        Self { tls: Tls::to_members(TrustAnchor::Ca(ca.clone()), None) }
    }

    /// Connects without a client certificate to members whose authority has this fingerprint.
    pub fn pinning(fingerprint: Fingerprint) -> Self {
        Self { tls: Tls::to_members(TrustAnchor::Pinned(fingerprint), None) }
    }

    /// Returns a dialer with the same credentials that connects to agents instead of members.
    pub fn to_agents(&self) -> Self {
        let tls = self.tls.as_ref();
        Self { tls: tls.map(|tls| Tls { config: Arc::clone(&tls.config), name: AGENT_NAME }) }
    }

    /// Whether connections are encrypted.
    pub fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// An endpoint for HOST:PORT, on which the caller can set timeouts.
    ///
    /// # Errors
    /// If the address is invalid.
    pub fn endpoint(&self, address: &str) -> Result<Endpoint, AddressError> {
        let invalid = || AddressError(address.to_owned());
        if address.is_empty() || address.contains(['/', '?', '#', '@', ' ']) {
            return Err(invalid());
        }
        // Always http: the connector below does TLS, not tonic.
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| invalid())?;
        Ok(endpoint
            .max_frame_size(FRAME_BYTES)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(MAX_PAUSED_STREAMS * WINDOW_BYTES))
    }

    /// A channel that connects on first use.
    pub fn channel(&self, endpoint: &Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(Connector(self.tls.clone()))
    }

    /// Connects to HOST:PORT.
    pub(crate) async fn connect(&self, address: &str) -> io::Result<Pin<Box<dyn Io>>> {
        let uri = self.endpoint(address).map_err(io::Error::other)?.uri().clone();
        let connecting = Connector(self.tls.clone()).call(uri);
        Ok(connecting.await?.into_inner())
    }
}

/// Connects to the authority of a URI.
#[derive(Debug, Clone)]
struct Connector(Option<Tls>);

/// A byte stream of any kind.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

impl Service<Uri> for Connector {
    type Response = TokioIo<Pin<Box<dyn Io>>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, io::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), io::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let tls = self.0.clone();
        Box::pin(async move {
            let host = uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
            let port = uri.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
            let stream = TcpStream::connect((host, port)).await?;
            stream.set_nodelay(true)?;
            let io: Pin<Box<dyn Io>> = match tls {
                None => Box::pin(stream),
                Some(Tls { config, name }) => {
                    let name = ServerName::try_from(name).expect("a DNS name");
                    let connected = TlsConnector::from(config).connect(name, stream).await;
                    Box::pin(ExplainedStream(connected.map_err(handshake_error)?))
                }
            };
            Ok(TokioIo::new(io))
        })
    }
}

/// Explains errors of an open connection. With TLS 1.3, a server refuses a client's certificate
/// only after the client has completed the handshake.
struct ExplainedStream(TlsStream<TcpStream>);

impl AsyncRead for ExplainedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_read(context, buffer).map_err(explain)
    }
}

impl AsyncWrite for ExplainedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().0).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_shutdown(context)
    }
}

/// As [`explain`], for errors during the handshake.
fn handshake_error(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
            io::Error::new(error.kind(), "the server does not use TLS, or has too many connections")
        }
        _ => explain(error),
    }
}

/// Replaces a TLS error with a message that explains it to the user.
fn explain(error: io::Error) -> io::Error {
    use rustls::{AlertDescription as Alert, CertificateError as Certificate, Error as Tls};
    let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<Tls>()) else {
        return error;
    };

    let message = match tls {
        Tls::InvalidCertificate(Certificate::UnknownIssuer | Certificate::BadSignature) => {
            "the server belongs to another cluster: its certificate is not from the trusted \
             authority"
        }
        Tls::InvalidCertificate(Certificate::Expired | Certificate::ExpiredContext { .. }) => {
            "the server's certificate has expired; compare the clocks of both machines"
        }
        Tls::InvalidCertificate(
            Certificate::NotValidYet | Certificate::NotValidYetContext { .. },
        ) => "the server's certificate is not valid yet; compare the clocks of both machines",
        Tls::InvalidCertificate(_) => {
            "the server is not a member of the coordinator: its certificate is for something else"
        }
        Tls::InvalidMessage(_) => "the server does not use TLS: use http:// in its address",
        Tls::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            "the coordinator refuses this certificate: it is from another cluster"
        }
        Tls::AlertReceived(Alert::CertificateExpired | Alert::BadCertificate) => {
            "the coordinator refuses this certificate: it has expired, or the clocks differ"
        }
        _ => return error,
    };

    io::Error::new(io::ErrorKind::PermissionDenied, message)
}

/// Whether a call failed because one side refused the other's certificate. Retrying is pointless.
pub fn is_certificate_rejected(error: &(dyn std::error::Error + 'static)) -> bool {
    has_io_cause(error, io::ErrorKind::PermissionDenied)
}

/// Whether the transport failed, so that the call may or may not have taken effect, and can be
/// retried. A connection that breaks before the reply is reported as `Unknown`, and one that closes
/// before the request is sent as `Cancelled`.
pub fn is_transport_error(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable | Code::Unknown => {
            std::error::Error::source(status).is_some() && !is_certificate_rejected(status)
        }
        // The caller's own timeout has this code too.
        Code::Cancelled => has_cause(status, hyper::Error::is_canceled),
        _ => false,
    }
}

/// Whether a call failed because the machine is up but nothing listens on the port.
pub fn is_refused(error: &(dyn std::error::Error + 'static)) -> bool {
    has_io_cause(error, io::ErrorKind::ConnectionRefused)
}

fn has_io_cause(error: &(dyn std::error::Error + 'static), kind: io::ErrorKind) -> bool {
    has_cause(error, |cause: &io::Error| cause.kind() == kind)
}

fn has_cause<E: std::error::Error + 'static>(
    error: &(dyn std::error::Error + 'static),
    is_match: impl Fn(&E) -> bool,
) -> bool {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.filter_map(|cause| cause.downcast_ref()).any(is_match)
}

#[cfg(test)]
mod tests {
    use hyper::client::conn::http2;
    use hyper_util::rt::TokioExecutor;
    use tonic::body::Body;

    use super::*;

    #[tokio::test]
    async fn a_connection_that_closes_before_the_request_is_a_transport_error() {
        let (client, _server) = tokio::io::duplex(1024);
        let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(client));
        let (mut sender, connection) = handshake.await.unwrap();
        drop(connection);
        let error = sender.send_request(http::Request::new(Body::empty())).await.unwrap_err();
        let status = Status::from_error(error.into());
        assert_eq!(status.code(), Code::Cancelled);
        assert!(is_transport_error(&status));
    }

    #[test]
    fn a_timeout_or_a_cancellation_by_the_server_is_not_a_transport_error() {
        let timeout = Status::from_error(tonic::TimeoutExpired(()).into());
        assert_eq!(timeout.code(), Code::Cancelled);
        assert!(!is_transport_error(&timeout));
        assert!(!is_transport_error(&Status::cancelled("the watcher is gone")));
    }
}
