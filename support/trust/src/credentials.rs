//! How a client authenticates, and which servers it trusts.

use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use crate::certificate::{CaCertificate, Fingerprint};
use crate::dial::Dialer;
use crate::identity::Identity;

/// A client's token or certificate, and how it connects; cheap to clone.
#[derive(Debug, Clone)]
pub struct Credentials {
    dialer: Dialer,
    bearer: Option<MetadataValue<Ascii>>,
}

/// Formats a bearer token as a header value. Returns `None` if it contains invalid characters.
fn header(token: &str) -> Option<MetadataValue<Ascii>> {
    let mut value: MetadataValue<Ascii> = format!("Bearer {token}").parse().ok()?;
    value.set_sensitive(true);
    Some(value)
}

impl Credentials {
    /// Uses a token without TLS, for loopback. Returns `None` if it contains invalid characters.
    pub fn plain(token: &str) -> Option<Self> {
        Some(Self { dialer: Dialer::plain(), bearer: Some(header(token)?) })
    }

    /// Authenticates with a client certificate.
    pub fn identity(identity: &Identity) -> Self {
        Self { dialer: Dialer::with_identity(identity), bearer: None }
    }

    /// Does not authenticate, and trusts members whose certificates this authority has signed.
    pub fn anonymous(ca: &CaCertificate) -> Self {
        Self { dialer: Dialer::trusting(ca), bearer: None }
    }

    /// Authenticates with a token, and trusts members whose certificates this authority has signed.
    pub fn bearer(token: &str, ca: &CaCertificate) -> Option<Self> {
        Some(Self { dialer: Dialer::trusting(ca), bearer: Some(header(token)?) })
    }

    /// Authenticates with a token, and trusts members whose authority has this fingerprint.
    pub fn pinned(token: &str, fingerprint: Fingerprint) -> Option<Self> {
        Some(Self { dialer: Dialer::pinning(fingerprint), bearer: Some(header(token)?) })
    }

    /// Returns the dialer that connects with these credentials.
    pub fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// The token to present, or an empty string.
    pub(crate) fn token(&self) -> &str {
        let header = self.bearer.as_ref().and_then(|header| header.to_str().ok());
        header.and_then(|header| header.strip_prefix("Bearer ")).unwrap_or_default()
    }

    /// The scheme of server addresses.
    pub fn scheme(&self) -> &'static str {
        if self.dialer.is_tls() { "https" } else { "http" }
    }
}

impl Interceptor for Credentials {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(bearer) = &self.bearer {
            request.metadata_mut().insert("authorization", bearer.clone());
        }
        Ok(request)
    }
}
