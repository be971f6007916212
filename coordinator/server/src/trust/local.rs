//! A member's keys and certificates, in `trust/` of its data directory.
//!
//! `ca.crt` and `ca.key` are the certificate authority, which every member has. The member's own
//! certificate is issued at each start, renewed periodically and never written to disk.
//! `operator.pem` is a certificate for the owner of the data directory, so that `muster` needs no
//! token on this machine.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use muster_apiserver::OPERATOR_USER;
use muster_driver::Clock;
use muster_state::Index;
use muster_trust::paths::{OPERATOR_FILE, https_directory, trust_directory};
use muster_trust::{
    Authority, AuthorityError, CsrError, FileError, Identity, IdentityError, KeyAndRequest, Subject,
};
use thiserror::Error;
use tracing::{info, warn};

/// The lifetime of certificates. It is long enough to outlast a night without a coordinator.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// A member renews its certificates this long before they expire.
const RENEWAL_MARGIN: Duration = Duration::from_secs(8 * 3600);
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay after a failed renewal.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// An error in loading or creating a member's certificates.
#[derive(Debug, Error)]
pub enum Error {
    /// The certificate authority cannot be loaded, created or used.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    /// The member's own certificate is invalid.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A key or a signing request cannot be created.
    #[error(transparent)]
    Key(#[from] CsrError),
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The cluster has other members, but this one lacks the authority's key.
    #[error(
        "this member has no {0}, and the cluster has others: remove this one with `muster members \
         remove`, and join again with --join-token-file"
    )]
    NoKey(String),
}

#[derive(Debug, Clone)]
pub(crate) struct Trust {
    authority: Arc<Authority>,
    identity: Identity,
    directory: PathBuf,
}

impl Trust {
    /// Returns the directory of the certificate authority in a data directory.
    pub(crate) fn directory(data: &Path) -> PathBuf {
        trust_directory(data)
    }

    /// Like [`Trust::open`], for the HTTP API of a member that otherwise has no TLS. Kubernetes
    /// clients do not send tokens in plaintext.
    pub(crate) fn open_https(
        data: &Path,
        cluster: &str,
        member: u64,
        hosts: &[String],
    ) -> Result<Self, Error> {
        Self::open_in(https_directory(data), cluster, member, hosts, true)
    }

    /// Loads the certificate authority, or creates it if there is none and this is the only member.
    /// The member's certificate is also valid for `hosts`.
    pub(crate) fn open(
        data: &Path,
        cluster: &str,
        member: u64,
        hosts: &[String],
        is_alone: bool,
    ) -> Result<Self, Error> {
        Self::open_in(Self::directory(data), cluster, member, hosts, is_alone)
    }

    fn open_in(
        directory: PathBuf,
        cluster: &str,
        member: u64,
        hosts: &[String],
        is_alone: bool,
    ) -> Result<Self, Error> {
        let now = SystemTime::now();
        let authority = match Authority::load(&directory, cluster)? {
            Some(authority) => authority,
            None if is_alone => {
                let authority = Authority::create(cluster, now)?;
                authority.store(&directory)?;
                info!(directory = %directory.display(), fingerprint = %authority.certificate().fingerprint(), "created a certificate authority");
                authority
            }
            None => return Err(Error::NoKey(directory.join("ca.key").display().to_string())),
        };
        let authority = hosts.iter().fold(authority, |authority, host| authority.with_host(host));
        let identity = certify(&authority, &Subject::Member { id: member })?;
        let trust = Self { authority: Arc::new(authority), identity, directory };
        trust.write_operator()?;
        Ok(trust)
    }

    /// Issues the identity of a member if the data directory has a certificate authority. Writes
    /// nothing.
    pub(crate) fn member_identity(
        data: &Path,
        cluster: &str,
        member: u64,
    ) -> Result<Option<Identity>, Error> {
        let authority = Authority::load(&trust_directory(data), cluster)?;
        authority.map(|authority| certify(&authority, &Subject::Member { id: member })).transpose()
    }

    /// Returns this member's identity.
    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn authority(&self) -> &Authority {
        &self.authority
    }

    /// Issues an identity for a component in this process.
    pub(crate) fn certify(&self, subject: &Subject) -> Result<Identity, Error> {
        certify(&self.authority, subject)
    }

    /// Signs a certificate request at an index of the log, and returns the certificate in DER.
    pub(crate) fn issue(
        &self,
        request: &[u8],
        subject: &Subject,
        applied: Index,
    ) -> Result<Vec<u8>, AuthorityError> {
        let (issued, lifetime) = validity();
        self.authority.issue_at_index(request, subject, issued, lifetime, Some(applied.0))
    }

    fn write_operator(&self) -> Result<(), Error> {
        let operator = self.certify(&Subject::User { name: OPERATOR_USER.into() })?;
        Ok(operator.store_reserved(&self.directory.join(OPERATOR_FILE))?)
    }

    fn is_renewal_due(&self) -> bool {
        let [earlier, later] = possible_times();
        !self.identity.is_valid_at(earlier) || !self.identity.is_valid_at(later + RENEWAL_MARGIN)
    }

    /// Renews the member's and the operator's certificates before they expire. Never returns.
    pub(crate) async fn renew(self) -> Result<(), Infallible> {
        loop {
            while !self.is_renewal_due() {
                tokio::time::sleep(CLOCK_CHECK_INTERVAL).await;
            }
            let renewed = self.certify(self.identity.subject()).and_then(|new| {
                self.identity.replace(&new)?;
                self.write_operator()
            });
            match renewed {
                Ok(()) => info!("renewed this member's certificate"),
                Err(error) => {
                    warn!(%error, "this member's certificate could not be renewed; retrying");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
}

/// Returns the clock's time and cluster time, the earlier first. Either may be the right one.
fn possible_times() -> [SystemTime; 2] {
    let wall = SystemTime::now();
    let ahead_ms = Clock.large_offset().unwrap_or(0);
    let distance = Duration::from_millis(ahead_ms.unsigned_abs());
    if ahead_ms > 0 { [wall - distance, wall] } else { [wall, wall + distance] }
}

/// Returns the date and the lifetime of a certificate that is valid at both times. One that is
/// dated after cluster time would also escape a later revocation.
fn validity() -> (SystemTime, Duration) {
    let [earlier, later] = possible_times();
    (earlier, later.duration_since(earlier).unwrap_or_default() + CERTIFICATE_LIFETIME)
}

fn certify(authority: &Authority, subject: &Subject) -> Result<Identity, Error> {
    let key_request = KeyAndRequest::new()?;
    let (issued, lifetime) = validity();
    let signed = authority.issue(key_request.request(), subject, issued, lifetime)?;
    Ok(key_request.to_identity(&signed, authority.certificate(), authority.cluster())?)
}
