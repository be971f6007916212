//! The cluster's certificate authority.
//!
//! The first member creates it. Members that join receive it over TLS, in return for a join token.
//! Its key can sign certificates for any subject, so it is stored in the members' data directories,
//! readable by their user only.

use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType, SerialNumber,
};
use ring::rand::{SecureRandom, SystemRandom};
use rustls_pki_types::CertificateSigningRequestDer;
use thiserror::Error;

use crate::certificate::{CaCertificate, Error as CertificateError};
use crate::dial::{AGENT_NAME, SERVER_NAME};
use crate::files::{self, Error as FileError};
use crate::identity::generate_key;
use crate::subject::{LOG_INDEX_PREFIX, Subject};

/// How long the authority is valid.
const CA_LIFETIME_YEARS: u64 = 10;
/// Certificates are valid from a little before now, because clocks differ.
pub(crate) const CLOCK_SKEW_ALLOWANCE: Duration = Duration::from_secs(300);

/// The file with the authority's certificate.
pub const CA_FILE: &str = "ca.crt";

/// Why no certificate was issued.
#[derive(Debug, Error)]
pub enum Error {
    /// A file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The authority's certificate is invalid.
    #[error("the authority's certificate: {0}")]
    Certificate(#[from] CertificateError),
    /// An operation on a key or a certificate request failed.
    #[error("{what}: {reason}")]
    Crypto {
        /// The operation that failed.
        what: &'static str,
        /// The error from the crypto library.
        reason: String,
    },
    /// A name that a certificate cannot contain.
    #[error("{0} has characters that are not allowed in a certificate")]
    Name(String),
}

pub(crate) fn crypto<E: std::fmt::Display>(what: &'static str) -> impl FnOnce(E) -> Error {
    move |reason| Error::Crypto { what, reason: reason.to_string() }
}

/// The authority of a cluster, with its key.
#[derive(derive_more::Debug)]
#[debug("Authority({cluster}, {certificate:?})")]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CaCertificate,
    cluster: String,
    key_pem: String,
    /// Further names of this machine, for the certificates of members.
    hosts: Vec<String>,
}

impl Authority {
    /// Creates the authority of a new cluster.
    ///
    /// # Errors
    /// If the system provides no random numbers.
    pub fn create(cluster: &str, now: SystemTime) -> Result<Self, Error> {
        let key = generate_key().map_err(crypto("cannot generate a key"))?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, format!("Muster cluster {cluster}"));
        // It signs only leaf certificates.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.not_before = (now - CLOCK_SKEW_ALLOWANCE).into();
        params.not_after = (now + Duration::from_secs(CA_LIFETIME_YEARS * 365 * 86_400)).into();
        params.serial_number = Some(serial()?);
        let signed = params.self_signed(&key).map_err(crypto("cannot create the authority"))?;
        Self::from_pem(cluster, &signed.pem(), &key.serialize_pem())
    }

    /// Loads an authority from its certificate and key in PEM.
    ///
    /// # Errors
    /// Fails if either cannot be parsed.
    pub fn from_pem(cluster: &str, certificate: &str, key_pem: &str) -> Result<Self, Error> {
        let certificate = CaCertificate::from_pem(certificate)?;
        let key = KeyPair::from_pem(key_pem).map_err(crypto("the authority's key"))?;
        let issuer = Issuer::from_ca_cert_der(certificate.der(), key)
            .map_err(crypto("the authority's certificate"))?;
        let cluster = cluster.into();
        let key_pem = key_pem.into();
        Ok(Self { issuer, certificate, cluster, key_pem, hosts: Vec::new() })
    }

    /// Makes the certificates of members valid for a host name or an IP address, for clients that
    /// check the host of a URL.
    #[must_use]
    pub fn with_host(mut self, host: &str) -> Self {
        self.hosts.push(host.to_owned());
        self
    }

    /// Reads `ca.crt` and `ca.key`; `None` if there is no authority.
    ///
    /// # Errors
    /// If they cannot be read, or if others can read the key.
    pub fn load(directory: &Path, cluster: &str) -> Result<Option<Self>, Error> {
        let certificate = directory.join(CA_FILE);
        let key = directory.join("ca.key");
        if !files::exists(&key) {
            return Ok(None);
        }
        let certificate = CaCertificate::read(&certificate)?;
        Self::from_pem(cluster, &certificate.pem(), &files::read_private(&key)?).map(Some)
    }

    /// Writes `ca.crt` and `ca.key`. The key is last, because [`Authority::load`] looks for it.
    ///
    /// # Errors
    /// If the files cannot be written.
    pub fn store(&self, directory: &Path) -> Result<(), Error> {
        files::write_private(&directory.join(CA_FILE), &self.certificate.pem())?;
        files::write_private(&directory.join("ca.key"), &self.key_pem)?;
        Ok(())
    }

    /// Returns the authority's certificate.
    pub fn certificate(&self) -> &CaCertificate {
        &self.certificate
    }

    /// The cluster's uid.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the authority's private key, for a member that joins. Never send it to anyone else.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Issues a certificate for the key that signed `request` (DER), valid from `now` for
    /// `lifetime`. Everything else in the request is ignored.
    ///
    /// # Errors
    /// If the request is invalid, or not signed by its own key.
    pub fn issue(
        &self,
        request: &[u8],
        subject: &Subject,
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<Vec<u8>, Error> {
        self.issue_at_index(request, subject, now, lifetime, None)
    }

    /// Like [`Authority::issue`], but also records the [log index](crate::Issuance::log_index).
    ///
    /// # Errors
    /// If the request is invalid, or not signed by its own key.
    pub fn issue_at_index(
        &self,
        request: &[u8],
        subject: &Subject,
        now: SystemTime,
        lifetime: Duration,
        log_index: Option<u64>,
    ) -> Result<Vec<u8>, Error> {
        if !subject.is_valid() {
            return Err(Error::Name(subject.to_string()));
        }

        let request = CertificateSigningRequestDer::from(request);
        let mut signing = CertificateSigningRequestParams::from_der(&request)
            .map_err(crypto("the certificate request cannot be read"))?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, subject.to_string());
        if let Some(index) = log_index {
            let unit = format!("{LOG_INDEX_PREFIX}{index}");
            params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
        }

        let uri = subject.uri(&self.cluster);
        let text = |text: String| text.try_into().map_err(crypto("the name"));
        params.subject_alt_names = vec![SanType::URI(text(uri)?)];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];

        // Clients check this name, so that only members can act as the coordinator.
        let server_name = match subject {
            Subject::Member { .. } => Some(SERVER_NAME),
            Subject::Agent { .. } => Some(AGENT_NAME),
            Subject::User { .. } => None,
        };

        if let Some(name) = server_name {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            params.subject_alt_names.push(SanType::DnsName(text(name.into())?));
        }

        if matches!(subject, Subject::Member { .. }) {
            params.subject_alt_names.extend(self.hosts.iter().filter_map(
                |host| match host.parse() {
                    Ok(address) => Some(SanType::IpAddress(address)),
                    Err(_) => host.clone().try_into().ok().map(SanType::DnsName),
                },
            ));
        }

        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.is_ca = IsCa::ExplicitNoCa;
        params.not_before = (now - CLOCK_SKEW_ALLOWANCE).into();
        params.not_after = (now + lifetime).into();
        params.serial_number = Some(serial()?);
        params.use_authority_key_identifier_extension = true;
        signing.params = params;
        let signed = signing.signed_by(&self.issuer).map_err(crypto("signing"))?;
        Ok(signed.der().to_vec())
    }
}

impl Authority {
    /// Signs a certificate with these parameters for a key, and returns it in DER.
    pub(crate) fn sign(
        &self,
        mut params: CertificateParams,
        key: &KeyPair,
    ) -> Result<Vec<u8>, Error> {
        params.serial_number = Some(serial()?);
        let signed = params.signed_by(key, &self.issuer).map_err(crypto("signing"))?;
        Ok(signed.der().to_vec())
    }
}

/// Returns a serial number of 16 random bytes. RFC 5280 requires a positive number of at most 20
/// bytes.
fn serial() -> Result<SerialNumber, Error> {
    let mut bytes = [0; 16];
    SystemRandom::new().fill(&mut bytes).map_err(crypto("randomness"))?;
    bytes[0] &= 0x7f;
    bytes[0] |= 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authority_is_stored_and_refused_if_others_can_read_its_key() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().unwrap();
        assert!(Authority::load(folder.path(), "c").unwrap().is_none());
        let authority = Authority::create("c", SystemTime::now()).unwrap();
        authority.store(folder.path()).unwrap();
        let again = Authority::load(folder.path(), "c").unwrap().unwrap();
        assert_eq!(again.certificate(), authority.certificate());
        assert!(!format!("{again:?}").contains("PRIVATE"));
        let key = folder.path().join("ca.key");
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).unwrap();
        let error = Authority::load(folder.path(), "c").unwrap_err();
        assert!(matches!(error, Error::File(FileError::ReadableByOthers { .. })), "{error}");
    }

    #[test]
    fn a_certificate_request_must_be_signed_by_its_own_key() {
        let authority = Authority::create("c", SystemTime::now()).unwrap();
        let mut request = crate::KeyAndRequest::new().unwrap().request().to_vec();
        let subject = Subject::Member { id: 1 };
        let issue = |request: &[u8], subject: &Subject| {
            authority.issue(request, subject, SystemTime::now(), Duration::from_secs(60))
        };
        assert!(issue(&request, &subject).is_ok());
        let last = request.len() - 1;
        request[last] ^= 1;
        assert!(issue(&request, &subject).is_err());
        assert!(issue(b"noise", &subject).is_err());
        let odd = Subject::User { name: "a/../b".into() };
        assert!(matches!(issue(&request, &odd), Err(Error::Name(_))));
    }
}
