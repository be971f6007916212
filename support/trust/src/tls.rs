//! TLS configurations, with ring. Between Muster's own programs, only TLS 1.3 is allowed.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ClientConfig, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ServerConfig, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::certificate::{CaCertificate, Fingerprint};
use crate::identity::Identity;
use crate::site::{Resolver, SiteCertificates};

/// The ALPN name of HTTP/2.
pub(crate) const H2: &[u8] = b"h2";
/// The ALPN name of HTTP/1.1.
pub(crate) const HTTP1: &[u8] = b"http/1.1";

const TLS13_SUPPORTED: &str = "ring supports TLS 1.3";
const CA_VALIDATED: &str = "the authority's certificate was checked when it was read";

/// Returns the cryptography that every TLS connection uses.
pub fn crypto_provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "see `ring` in docs/development/dependencies.md")]
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Makes [`crypto_provider`] the default of this process, which reqwest needs.
pub fn install_crypto_provider() {
    // This fails only if a provider is already installed.
    let _ = Arc::unwrap_or_clone(crypto_provider()).install_default();
}

/// Builds the configuration of an ordinary HTTPS client, as for a registry. It trusts `roots`,
/// sends no certificate, and allows rustls's default versions of TLS.
pub fn external_client(roots: RootCertStore) -> ClientConfig {
    ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots)
        .with_no_client_auth()
}

/// Builds a server configuration. Clients may have no certificate, but one from another authority
/// is refused.
pub(crate) fn server(
    identity: &Identity,
    site: SiteCertificates,
    protocols: &[&[u8]],
) -> Arc<ServerConfig> {
    let roots = Arc::new(identity.ca().roots().expect(CA_VALIDATED));
    let clients = WebPkiClientVerifier::builder_with_provider(roots, crypto_provider())
        .allow_unauthenticated()
        .build()
        .expect("there is an authority");
    server_with(clients, identity, site, protocols)
}

/// Like [`server`], but does not ask clients for a certificate.
pub(crate) fn server_for_browsers(
    identity: &Identity,
    site: SiteCertificates,
    protocols: &[&[u8]],
) -> Arc<ServerConfig> {
    server_with(WebPkiClientVerifier::no_client_auth(), identity, site, protocols)
}

fn server_with(
    clients: Arc<dyn ClientCertVerifier>,
    identity: &Identity,
    site: SiteCertificates,
    protocols: &[&[u8]],
) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect(TLS13_SUPPORTED)
        .with_client_cert_verifier(clients)
        .with_cert_resolver(Arc::new(Resolver { site, identity: identity.clone() }));
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    // A session ticket would still be valid after the certificate has expired or was revoked.
    config.send_tls13_tickets = 0;
    Arc::new(config)
}

/// Which servers a client trusts.
#[derive(Debug, Clone)]
pub(crate) enum TrustAnchor {
    /// Servers with a certificate from this authority.
    Ca(CaCertificate),
    /// Servers with a certificate from the authority that has this fingerprint. They must send the
    /// authority's certificate too.
    Pinned(Fingerprint),
}

/// Builds a client configuration.
pub(crate) fn client(anchor: TrustAnchor, identity: Option<&Identity>) -> Arc<ClientConfig> {
    let verifier: Arc<dyn ServerCertVerifier> = match anchor {
        TrustAnchor::Ca(ca) => verifier(&ca),
        TrustAnchor::Pinned(fingerprint) => {
            Arc::new(Pinned { fingerprint, provider: crypto_provider() })
        }
    };
    let builder = ClientConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect(TLS13_SUPPORTED)
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(identity.clone())),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![H2.to_vec()];
    config.resumption = rustls::client::Resumption::disabled();
    Arc::new(config)
}

/// Builds the configuration of a client without a certificate that trusts these authorities.
pub(crate) fn client_with_roots(roots: RootCertStore) -> ClientConfig {
    ClientConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect(TLS13_SUPPORTED)
        .with_root_certificates(roots)
        .with_no_client_auth()
}

fn verifier(ca: &CaCertificate) -> Arc<WebPkiServerVerifier> {
    let roots = Arc::new(ca.roots().expect(CA_VALIDATED));
    WebPkiServerVerifier::builder_with_provider(roots, crypto_provider())
        .build()
        .expect("there is an authority")
}

/// Trusts the authority with this fingerprint, which the server sends with its certificate, and
/// then checks the certificate as usual.
#[derive(Debug)]
struct Pinned {
    fingerprint: Fingerprint,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let pinned = intermediates.iter().find(|der| Fingerprint::of(der) == self.fingerprint);
        let unknown = Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let Some(pinned) = pinned else { return Err(unknown) };
        let ca = CaCertificate::from_der(pinned.clone().into_owned()).map_err(|_| unknown)?;
        verifier(&ca).verify_server_cert(end_entity, &[], server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
