//! A certificate with its key, which can be renewed while connections are open.
//!
//! Key, certificate and authority are in one file, so that they change together. The key is created
//! on the machine that uses it and never leaves it. Each renewal creates a new one.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::RwLock;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use thiserror::Error;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::certificate::{CaCertificate, Error as CertificateError};
use crate::files::{self, Error as FileError};
use crate::subject::{Error as SubjectError, Subject};

/// The longest wait between two looks at the clock. Timers do not count the time for which a
/// machine is suspended, nor a step of its clock.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Generates a key of P-256, which is the only curve that the proof of a renewal accepts.
pub(crate) fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// Why an identity cannot be used.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// The identity's file cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// The certificate's subject is invalid.
    #[error(transparent)]
    Subject(#[from] SubjectError),
    /// The authority's certificate is invalid.
    #[error("the authority's certificate: {0}")]
    Authority(#[from] CertificateError),
    /// The named part, such as the certificate or the key, is invalid.
    #[error("the {0} cannot be used")]
    Part(&'static str),
}

/// A certificate request cannot be created.
#[derive(Debug, Error)]
#[error("a certificate request cannot be created: {0}")]
pub struct CsrError(#[from] rcgen::Error);

/// A new key and its certificate request.
#[derive(derive_more::Debug)]
#[debug("KeyAndRequest")]
pub struct KeyAndRequest {
    key_pem: String,
    request: Vec<u8>,
}

impl KeyAndRequest {
    /// Creates a key.
    ///
    /// # Errors
    /// If the system provides no random numbers.
    pub fn new() -> Result<Self, CsrError> {
        let key = generate_key()?;
        let mut params = CertificateParams::default();
        // The authority sets the subject.
        params.distinguished_name = DistinguishedName::new();
        let request = params.serialize_request(&key)?.der().to_vec();
        Ok(Self { key_pem: key.serialize_pem(), request })
    }

    /// The request (PKCS #10, RFC 2986) in DER.
    pub fn request(&self) -> &[u8] {
        &self.request
    }

    /// Combines the key with the certificate that was issued for its request.
    ///
    /// # Errors
    /// If certificate, key and authority do not match.
    pub fn to_identity(
        &self,
        certificate: &[u8],
        ca: &CaCertificate,
        cluster: &str,
    ) -> Result<Identity, IdentityError> {
        let leaf = pem("CERTIFICATE", certificate);
        let identity = Identity::from_pem(&format!("{}{leaf}{}", self.key_pem, ca.pem()))?;
        if identity.cluster() != cluster {
            return Err(IdentityError::Part("certificate, which is for another cluster,"));
        }
        Ok(identity)
    }
}

pub(crate) fn pem(tag: &str, der: &[u8]) -> String {
    encoded(&::pem::Pem::new(tag, der))
}

fn encoded(block: &::pem::Pem) -> String {
    let config = ::pem::EncodeConfig::new().set_line_ending(::pem::LineEnding::LF);
    ::pem::encode_config(block, config)
}

/// Splits an identity's file into the key and the certificates, both in PEM.
///
/// # Errors
/// If the file is not PEM.
pub fn key_and_certificates(text: &str) -> Result<(String, String), IdentityError> {
    let blocks = ::pem::parse_many(text).map_err(|_| IdentityError::Part("PEM"))?;
    let encode_blocks = |is_certificate: bool| {
        let blocks = blocks.iter().filter(|block| (block.tag() == "CERTIFICATE") == is_certificate);
        blocks.map(encoded).collect::<String>()
    };
    Ok((encode_blocks(false), encode_blocks(true)))
}

#[derive(Debug)]
struct Current {
    key: Arc<CertifiedKey>,
    text: zeroize::Zeroizing<String>,
    valid_from: SystemTime,
    expires: SystemTime,
}

#[derive(Debug)]
struct Shared {
    current: RwLock<Current>,
    subject: Subject,
    ca: CaCertificate,
    cluster: String,
}

/// A certificate with its key. Clones share it, so all of them use a renewed certificate.
#[derive(derive_more::Debug, Clone)]
#[debug("Identity({})", self.0.subject)]
pub struct Identity(Arc<Shared>);

impl Identity {
    /// Reads key, certificate and authority, in this order.
    pub fn from_pem(text: &str) -> Result<Self, IdentityError> {
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes())
            .map_err(|_| IdentityError::Part("key"))?;
        let certificates: Vec<CertificateDer<'static>> =
            CertificateDer::pem_slice_iter(text.as_bytes())
                .collect::<Result<_, _>>()
                .map_err(|_| IdentityError::Part("certificate"))?;
        let [leaf, authority] = <[_; 2]>::try_from(certificates)
            .map_err(|_| IdentityError::Part("chain of certificates"))?;
        let ca = CaCertificate::from_der(authority)?;
        let cluster = Subject::cluster_of(&leaf)?;
        let subject = Subject::of_certificate(&leaf, &cluster)?;
        let (_, parsed) =
            X509Certificate::from_der(&leaf).map_err(|_| IdentityError::Part("certificate"))?;
        let from_timestamp = |seconds: i64| {
            SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
        };
        let validity = parsed.validity();
        let valid_from = from_timestamp(validity.not_before.timestamp());
        let expires = from_timestamp(validity.not_after.timestamp());
        let key = any_supported_type(&key).map_err(|_| IdentityError::Part("key"))?;
        let certified_key = CertifiedKey::new(vec![leaf.clone(), ca.der().clone()], key);
        certified_key
            .keys_match()
            .map_err(|_| IdentityError::Part("key, which does not match the certificate,"))?;
        let text = zeroize::Zeroizing::new(text.to_owned());
        let current = Current { key: Arc::new(certified_key), text, valid_from, expires };
        Ok(Self(Arc::new(Shared { current: RwLock::new(current), subject, ca, cluster })))
    }

    /// Reads an identity's file; `None` if it does not exist.
    pub fn load(path: &Path) -> Result<Option<Self>, IdentityError> {
        if !files::exists(path) {
            return Ok(None);
        }
        Self::from_pem(&files::read_private(path)?).map(Some)
    }

    /// Writes its file.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn store(&self, path: &Path) -> Result<(), FileError> {
        files::write_private(path, &self.read().text)
    }

    /// Like [`Self::store`], and reserves the space to do it again on a full disk.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn store_reserved(&self, path: &Path) -> Result<(), FileError> {
        files::write_renewable(path, &self.read().text)
    }

    fn read(&self) -> parking_lot::RwLockReadGuard<'_, Current> {
        self.0.current.read()
    }

    /// Returns the certificate's subject.
    pub fn subject(&self) -> &Subject {
        &self.0.subject
    }

    /// Returns the UID of the identity's cluster.
    pub fn cluster(&self) -> &str {
        &self.0.cluster
    }

    /// The cluster's authority.
    pub fn ca(&self) -> &CaCertificate {
        &self.0.ca
    }

    /// When the certificate expires.
    pub fn expires(&self) -> SystemTime {
        self.read().expires
    }

    /// Returns whether the certificate is valid at `now`. One that was issued while the clock was
    /// ahead is not valid yet.
    pub fn is_valid_at(&self, now: SystemTime) -> bool {
        let current = self.read();
        (current.valid_from..current.expires).contains(&now)
    }

    /// Returns the time from `now` until renewal is due: after two thirds of the certificate's
    /// lifetime, as for kubelets, or at once if it is not valid.
    pub fn renews_in(&self, now: SystemTime) -> Duration {
        if !self.is_valid_at(now) {
            return Duration::ZERO;
        }
        let current = self.read();
        let lifetime = current.expires.duration_since(current.valid_from).unwrap_or_default();
        (current.valid_from + lifetime * 2 / 3).duration_since(now).unwrap_or_default()
    }

    /// Waits until renewal is due.
    pub async fn renewal_due(&self) {
        loop {
            let remaining = self.renews_in(SystemTime::now());
            if remaining.is_zero() {
                return;
            }
            tokio::time::sleep(remaining.min(CLOCK_CHECK_INTERVAL)).await;
        }
    }

    /// Replaces certificate and key, for all clones. Open connections are not affected.
    ///
    /// # Errors
    /// If `renewed` has another subject or authority.
    pub fn replace(&self, renewed: &Self) -> Result<(), IdentityError> {
        if renewed.0.subject != self.0.subject || renewed.0.ca != self.0.ca {
            return Err(IdentityError::Part("certificate, which has another subject,"));
        }
        let new = renewed.read();
        let new = Current {
            key: Arc::clone(&new.key),
            text: new.text.clone(),
            valid_from: new.valid_from,
            expires: new.expires,
        };
        *self.0.current.write() = new;
        Ok(())
    }

    pub(crate) fn key(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.read().key)
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.key())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
