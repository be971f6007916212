//! The certificate of an authority, and its fingerprint.

use std::path::Path;

use derive_more::Display;
use ring::digest;
use rustls::RootCertStore;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The SHA-256 of a certificate in DER, as `openssl x509 -fingerprint -sha256` shows it, in lower
/// case without colons.
#[derive(derive_more::Debug, Clone, Copy, PartialEq, Eq, Display)]
#[display("{}", hex::encode(self.0))]
#[debug("{self}")]
pub struct Fingerprint([u8; 32]);

/// Why an authority's certificate cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Error {
    /// There is no certificate.
    #[error("there is no PEM certificate in it")]
    Pem,
    /// It is not a CA certificate.
    #[error("this is not the certificate of a certificate authority")]
    Authority,
}

/// The certificate of a cluster's authority.
#[derive(derive_more::Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
#[debug("CaCertificate({})", self.fingerprint())]
pub struct CaCertificate {
    der: CertificateDer<'static>,
}

impl Fingerprint {
    /// Returns the digest.
    pub fn bytes(self) -> [u8; 32] {
        self.0
    }

    /// Computes the fingerprint of a certificate in DER.
    pub fn of(der: &[u8]) -> Self {
        let digest = digest::digest(&digest::SHA256, der);
        Self(digest.as_ref().try_into().expect("a SHA-256 has 32 bytes"))
    }

    /// Reads 64 hexadecimal digits in lower case.
    pub fn parse(text: &str) -> Option<Self> {
        if text.contains(char::is_uppercase) {
            return None;
        }
        hex::FromHex::from_hex(text).ok().map(Self)
    }
}

impl CaCertificate {
    /// Reads the first certificate in a PEM text.
    ///
    /// # Errors
    /// If there is none, or if it is not a CA certificate.
    pub fn from_pem(pem: &str) -> Result<Self, Error> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|_| Error::Pem)?;
        Self::from_der(der)
    }

    /// Reads a certificate from a PEM file, which may be world-readable.
    ///
    /// # Errors
    /// Fails if the file cannot be read or holds no CA certificate. The error names the file.
    pub fn read(path: &Path) -> Result<Self, crate::FileError> {
        let io_error = |source| crate::FileError::Io { path: path.display().to_string(), source };
        let text = std::fs::read_to_string(path).map_err(io_error)?;
        Self::from_pem(&text).map_err(|error| io_error(std::io::Error::other(error)))
    }

    pub(crate) fn from_der(der: CertificateDer<'static>) -> Result<Self, Error> {
        let certificate = Self { der };
        certificate.roots().map(|_| certificate)
    }

    pub(crate) fn der(&self) -> &CertificateDer<'static> {
        &self.der
    }

    /// Returns the certificate's fingerprint.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.der)
    }

    /// Encodes the certificate as PEM.
    pub fn pem(&self) -> String {
        crate::identity::pem("CERTIFICATE", &self.der)
    }

    pub(crate) fn roots(&self) -> Result<RootCertStore, Error> {
        let mut roots = RootCertStore::empty();
        roots.add(self.der.clone()).map_err(|_| Error::Authority)?;
        Ok(roots)
    }
}

impl From<CaCertificate> for String {
    fn from(certificate: CaCertificate) -> Self {
        certificate.pem()
    }
}

impl TryFrom<String> for CaCertificate {
    type Error = Error;

    fn try_from(pem: String) -> Result<Self, Error> {
        Self::from_pem(&pem)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_has_one_text() {
        let fingerprint = Fingerprint::of(b"x");
        assert_eq!(Fingerprint::parse(&fingerprint.to_string()), Some(fingerprint));
        assert_eq!(Fingerprint::parse(&fingerprint.to_string().to_uppercase()), None);
        assert_eq!(Fingerprint::parse(&fingerprint.to_string()[1..]), None);
        assert_eq!(Fingerprint::parse(&format!("+{}", &fingerprint.to_string()[1..])), None);
    }
}
