//! TLS 1.3 between processes that share a key and trust only its holders. They have no identity in
//! the cluster.

use std::error::Error;
use std::io;
use std::sync::Arc;

use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::tls::crypto_provider;

const GROUP_SERVER_NAME: &str = "group.muster";

/// A connection within a [`Group`].
pub type GroupStream = TlsStream<TcpStream>;

/// The TLS configuration of the processes that share one key.
#[derive(Clone)]
pub struct Group {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl Group {
    /// Generates a key and its self-signed certificate, as PEM.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn new_key() -> io::Result<String> {
        let generated = rcgen::generate_simple_self_signed([GROUP_SERVER_NAME.into()])
            .map_err(io::Error::other)?;
        Ok(generated.signing_key.serialize_pem() + &generated.cert.pem())
    }

    /// Creates the group for a key.
    ///
    /// # Errors
    /// Fails if `pem` is not the output of [`Self::new_key`].
    pub fn of(pem: &str) -> io::Result<Self> {
        Self::configure(pem.as_bytes()).map_err(io::Error::other)
    }

    fn configure(pem: &[u8]) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let key = PrivateKeyDer::from_pem_slice(pem)?;
        let certificate = CertificateDer::from_pem_slice(pem)?;
        let mut roots = RootCertStore::empty();
        roots.add(certificate.clone())?;
        let clients =
            WebPkiClientVerifier::builder_with_provider(roots.clone().into(), crypto_provider());
        let server = ServerConfig::builder_with_provider(crypto_provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(clients.build()?)
            .with_single_cert(vec![certificate.clone()], key.clone_key())?;
        let client = ClientConfig::builder_with_provider(crypto_provider())
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)?;
        Ok(Self { acceptor: Arc::new(server).into(), connector: Arc::new(client).into() })
    }

    /// Performs the server's side of the handshake.
    ///
    /// # Errors
    /// Fails if the connection breaks or the client does not have the key.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<GroupStream> {
        stream.set_nodelay(true)?;
        Ok(self.acceptor.accept(stream).await?.into())
    }

    /// Connects to HOST:PORT.
    ///
    /// # Errors
    /// Fails if the connection cannot be made or the server does not have the key.
    pub async fn connect(&self, address: &str) -> io::Result<GroupStream> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let name = GROUP_SERVER_NAME.try_into().map_err(io::Error::other)?;
        Ok(self.connector.connect(name, stream).await?.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn both_sides_need_the_key() {
        let key = Group::new_key().unwrap();
        let ours = Group::of(&key).unwrap();
        let other = Group::of(&Group::new_key().unwrap()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(key.as_bytes()).unwrap()).unwrap();
        let config = ClientConfig::builder_with_provider(crypto_provider());
        let config = config.with_protocol_versions(&[&TLS13]).unwrap();
        let config = config.with_root_certificates(roots).with_no_client_auth();
        let keyless = Group { connector: Arc::new(config).into(), ..ours.clone() };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        for (client, is_accepted) in [(&ours, true), (&other, false), (&keyless, false)] {
            let accept = async { ours.accept(listener.accept().await?.0).await };
            let (accepted, _connected) = tokio::join!(accept, client.connect(&address));
            assert_eq!(accepted.is_ok(), is_accepted);
        }
    }
}
