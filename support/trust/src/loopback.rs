//! TLS for a service on loopback, for clients that require `https://` and verify certificates. They
//! read the authority's certificate from a file.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, SanType};
use rustls::server::ServerConfig;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::authority::{Authority, CLOCK_SKEW_ALLOWANCE, Error, crypto};
use crate::identity::generate_key;
use crate::tls;

/// The certificate's lifetime, which is longer than any job runs.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(10 * 365 * 86_400);

/// Accepts TLS connections to `127.0.0.1`, with a certificate from an authority that is used for
/// nothing else.
#[derive(derive_more::Debug, Clone)]
#[debug("Loopback")]
pub struct Loopback {
    acceptor: TlsAcceptor,
    ca: String,
}

impl Loopback {
    /// Creates authority and certificate. The keys are never stored, and the authority's key is
    /// dropped.
    ///
    /// # Errors
    /// If the system provides no random numbers.
    pub fn new(now: SystemTime) -> Result<Self, Error> {
        let authority = Authority::create("loopback", now)?;
        let key = generate_key().map_err(crypto("cannot generate a key"))?;
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![SanType::IpAddress(IpAddr::V4(Ipv4Addr::LOCALHOST))];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.is_ca = IsCa::ExplicitNoCa;
        params.not_before = (now - CLOCK_SKEW_ALLOWANCE).into();
        params.not_after = (now + CERTIFICATE_LIFETIME).into();
        params.use_authority_key_identifier_extension = true;
        let signed = authority.sign(params, &key)?;
        let certificate = CertificateDer::from(signed);
        let key = PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes())
            .map_err(crypto("a key cannot be read"))?;
        let mut config = ServerConfig::builder_with_provider(tls::crypto_provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(crypto("TLS 1.3"))?
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)
            .map_err(crypto("the certificate"))?;
        config.alpn_protocols = vec![tls::HTTP1.to_vec()];
        let ca = authority.certificate().pem();
        Ok(Self { acceptor: TlsAcceptor::from(Arc::new(config)), ca })
    }

    /// The authority's certificate, for clients.
    pub fn ca_pem(&self) -> &str {
        &self.ca
    }

    /// Does the TLS handshake.
    ///
    /// # Errors
    /// If it fails.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        self.acceptor.accept(stream).await
    }
}
