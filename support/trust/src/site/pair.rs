//! Reads and checks one certificate of the site, with its key.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::crypto::ring::sign::any_supported_type;
use rustls::sign::{CertifiedKey, SigningKey};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use thiserror::Error;
use x509_parser::prelude::{ASN1Time, FromDer as _, GeneralName, X509Certificate};
use zeroize::Zeroizing;

use super::SiteFiles;
use crate::files::MAX_FILE_BYTES;

/// The longest time before the expiry at which a warning is logged.
const MAX_WARNING_PERIOD: Duration = Duration::from_secs(14 * 86_400);
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// What is wrong with a file.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{}: {cause}", path.display())]
pub(super) struct Problem {
    path: PathBuf,
    pub(super) cause: Cause,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum Cause {
    #[error("{0}")]
    Unreadable(String),
    #[error("it is not a regular file of at most 1 MiB")]
    NotAFile,
    #[error("it has no certificate in PEM; convert DER with `openssl x509 -inform der`")]
    NoCertificate,
    #[error("a certificate in it is incomplete or damaged")]
    DamagedCertificate,
    #[error(
        "its first certificate has no DNS name among its subject alternative names; put the \
         server's certificate first, and have it issued for a host name"
    )]
    NoName,
    #[error("the certificate is not for servers; have it issued with the key usage serverAuth")]
    NotForServers,
    #[error("the certificate expired on {0}; renew it")]
    Expired(String),
    #[error("the certificate is not valid before {0}; check this machine's clock")]
    NotYetValid(String),
    #[error("every user can access this key; run chmod 600 on it, or 640 for a group")]
    KeyOpenToAll,
    #[error("it has no complete private key in PEM; remove a passphrase with `openssl pkey`")]
    NoKey,
    #[error("the key is not RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519")]
    UnsupportedKey,
    #[error("the key does not belong to the first certificate in {}", .0.display())]
    Mismatch(PathBuf),
}

/// How a certificate's name matches a host. The better match is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NameMatch {
    Wildcard,
    Exact,
}

/// A certificate with its key.
#[derive(Debug)]
pub(super) struct Pair {
    pub(super) key: Arc<CertifiedKey>,
    /// The DNS names, in lower case.
    pub(super) names: Vec<String>,
    valid_from: SystemTime,
    pub(super) expires: SystemTime,
    start_date: String,
    pub(super) expiry_date: String,
}

impl Pair {
    /// Reads the files, and returns all their problems if there are any. The dates are not checked.
    pub(super) fn read(files: &SiteFiles) -> Result<Self, Vec<Problem>> {
        let in_chain = |cause| Problem { path: files.chain.clone(), cause };
        let in_key = |cause| Problem { path: files.key.clone(), cause };
        let mut problems = Vec::new();

        let chain = read_chain(&files.chain).unwrap_or_else(|cause| {
            problems.push(in_chain(cause));
            Vec::new()
        });
        let leaf = chain.first().and_then(|der| X509Certificate::from_der(der).ok());
        let leaf = leaf.map(|(_, leaf)| leaf);
        if let Some(leaf) = &leaf {
            problems.extend(check_leaf(leaf).into_iter().map(in_chain));
        }

        if fs::metadata(&files.key).is_ok_and(|file| file.permissions().mode() & 0o007 != 0) {
            problems.push(in_key(Cause::KeyOpenToAll));
        }
        let key = read_key(&files.key).map_err(|cause| problems.push(in_key(cause)));
        let (Some(leaf), Ok(key)) = (leaf, key) else { return Err(problems) };

        let key = CertifiedKey::new(chain.clone(), key);
        if key.keys_match().is_err() {
            problems.push(in_key(Cause::Mismatch(files.chain.clone())));
        }
        if !problems.is_empty() {
            return Err(problems);
        }

        let validity = leaf.validity();
        Ok(Self {
            key: Arc::new(key),
            names: dns_names(&leaf),
            valid_from: system_time(validity.not_before),
            expires: system_time(validity.not_after),
            start_date: validity.not_before.to_string(),
            expiry_date: validity.not_after.to_string(),
        })
    }

    /// Returns the problem of a certificate that has expired or is not valid yet.
    pub(super) fn date_problem(&self, files: &SiteFiles, now: SystemTime) -> Option<Problem> {
        let cause = if now >= self.expires {
            Cause::Expired(self.expiry_date.clone())
        } else if now < self.valid_from {
            Cause::NotYetValid(self.start_date.clone())
        } else {
            return None;
        };
        Some(Problem { path: files.chain.clone(), cause })
    }

    /// Matches a host in lower case. A wildcard stands for exactly one label (RFC 9525).
    pub(super) fn matches(&self, host: &str) -> Option<NameMatch> {
        if self.names.iter().any(|name| name == host) {
            return Some(NameMatch::Exact);
        }
        let (_, parent) = host.split_once('.')?;
        let has_wildcard = self.names.iter().any(|name| name.strip_prefix("*.") == Some(parent));
        has_wildcard.then_some(NameMatch::Wildcard)
    }

    /// Whether renewal is overdue. ACME clients renew when a third of the lifetime is left, so a
    /// short-lived certificate gets a warning only in its last quarter.
    pub(super) fn expires_soon(&self, now: SystemTime) -> bool {
        let lifetime = self.expires.duration_since(self.valid_from).unwrap_or_default();
        now + MAX_WARNING_PERIOD.min(lifetime / 4) >= self.expires
    }
}

fn read_file(path: &Path) -> Result<Zeroizing<Vec<u8>>, Cause> {
    let unreadable = |error: std::io::Error| Cause::Unreadable(error.to_string());
    // A pipe could not be read again, and opening it may block.
    let metadata = fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
        return Err(Cause::NotAFile);
    }

    let mut bytes = Zeroizing::new(Vec::new());
    fs::File::open(path).and_then(|mut file| file.read_to_end(&mut bytes)).map_err(unreadable)?;
    if bytes.starts_with(BYTE_ORDER_MARK) {
        bytes.drain(..BYTE_ORDER_MARK.len());
    }
    Ok(bytes)
}

fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, Cause> {
    let mut chain = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(&read_file(path)?) {
        let certificate = certificate.map_err(|_| Cause::DamagedCertificate)?;
        X509Certificate::from_der(&certificate).map_err(|_| Cause::DamagedCertificate)?;
        chain.push(certificate);
    }
    if chain.is_empty() { Err(Cause::NoCertificate) } else { Ok(chain) }
}

fn read_key(path: &Path) -> Result<Arc<dyn SigningKey>, Cause> {
    let key = PrivateKeyDer::from_pem_slice(&read_file(path)?).map_err(|_| Cause::NoKey)?;
    any_supported_type(&key).map_err(|_| Cause::UnsupportedKey)
}

fn check_leaf(leaf: &X509Certificate<'_>) -> Vec<Cause> {
    let mut causes = Vec::new();
    if dns_names(leaf).is_empty() {
        causes.push(Cause::NoName);
    }
    if let Ok(Some(usage)) = leaf.extended_key_usage()
        && !usage.value.server_auth
    {
        causes.push(Cause::NotForServers);
    }
    causes
}

fn dns_names(leaf: &X509Certificate<'_>) -> Vec<String> {
    let Ok(Some(extension)) = leaf.subject_alternative_name() else { return Vec::new() };
    let dns_name = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    };
    extension.value.general_names.iter().filter_map(dns_name).collect()
}

fn system_time(time: ASN1Time) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0))
}
