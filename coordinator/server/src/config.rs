//! The coordinator's configuration.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use muster_trust::{JoinToken, PublicUrl, SiteCertificates, SiteError, SiteFiles};
use thiserror::Error;

use crate::backup::{BackupKeyError, BackupSchedule, FormerMember, Storage, UrlError};
use crate::gateway::GatewayConfig;

/// The default port of the gRPC API.
pub const GRPC_PORT: u16 = 7450;
/// The default port of the HTTP API.
pub const HTTP_PORT: u16 = 7451;

/// The size of log segments for a coordinator that must take little space.
pub const SMALL_SEGMENT_BYTES: Option<u64> = Some(256 << 10);

/// An invalid configuration.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Error {
    /// A non-loopback address would be served without TLS.
    #[error(
        "refusing to listen on {0} without TLS: anyone on the network could read the traffic; use \
         a loopback address such as 127.0.0.1:{port}, or --tls",
        port = .0.port()
    )]
    NotLoopback(SocketAddr),
    /// The listen address is unspecified, such as `0.0.0.0`, and there is no address to
    /// advertise instead.
    #[error(
        "{0} cannot be dialled by others; use --advertise HOST:PORT to set the address at which \
         they reach this member"
    )]
    Advertise(SocketAddr),
    /// The lease is too short.
    #[error(
        "a lease of {0:?} is too short: agents send four heartbeats per lease; use at least 1s"
    )]
    Lease(Duration),
    /// Backups would be written without a pause.
    #[error("a --backup-interval of {0:?} is too short; use at least 1s")]
    BackupInterval(Duration),
    /// The numbers of certificates and keys differ.
    #[error(
        "there are {certificates} of --tls-cert and {keys} of --tls-key; give one key for each \
         certificate, in the same order"
    )]
    UnpairedCertificates {
        /// The number of certificate files.
        certificates: usize,
        /// The number of key files.
        keys: usize,
    },
    /// A certificate of the site cannot be used.
    #[error(transparent)]
    SiteCertificates(#[from] SiteError),
    /// The settings of single sign-on are invalid.
    #[error(transparent)]
    Oidc(#[from] muster_oidc::ConfigError),
    /// The URL of the backups' bucket is invalid.
    #[error("--backup-dir: {0}")]
    BackupUrl(#[from] UrlError),
    /// The key for backups cannot be used.
    #[error("--backup-key-file: {0}")]
    BackupKey(#[from] BackupKeyError),
    /// The member would found a second cluster.
    #[error(transparent)]
    FormerMember(#[from] FormerMember),
    /// The keys of Secrets cannot be moved to their directory.
    #[error("--encryption-key-dir: cannot store a key: {0}; name a directory that can be written")]
    KeyDirectory(String),
}

/// The configuration of a coordinator member.
#[derive(Debug, Clone)]
pub struct Config {
    /// The data directory.
    pub data: PathBuf,
    /// The listen address of the gRPC API. Port 0 selects a free port.
    pub grpc: SocketAddr,
    /// The listen address of the HTTP API.
    pub http: SocketAddr,
    /// Whether the owner has chosen `http`. Its IP address then also limits where the gRPC port
    /// serves the HTTP APIs.
    pub is_http_chosen: bool,
    /// The settings of the gateway.
    pub gateway: GatewayConfig,
    /// How long an agent may be silent before its node counts as unreachable.
    pub lease: Duration,
    /// The `HOST:PORT` at which others reach the gRPC API, if it differs from the listen address.
    pub advertise: Option<String>,
    /// The URL at which people reach the HTTP API and the web page.
    pub public_url: Option<PublicUrl>,
    /// The URL at which people reach the gRPC API, if not at the members' advertised addresses.
    pub public_grpc_url: Option<PublicUrl>,
    /// The files of the site's certificates, for the HTTP API and the gateway.
    pub tls_certificates: Vec<PathBuf>,
    /// The files of their keys, in the same order.
    pub tls_keys: Vec<PathBuf>,
    /// The identity provider, or `None` without single sign-on.
    pub oidc: Option<muster_oidc::Config>,
    /// The cluster to join, or `None` for the first member of a new cluster. Ignored if the member
    /// already belongs to a cluster.
    pub join: Option<Join>,
    /// Whether `/metrics` requires the role `viewer` in the whole cluster.
    pub metrics_require_token: bool,
    /// Whether to use TLS on loopback too. Other addresses always use TLS.
    pub tls: bool,
    /// The root of pipeline artifacts, which all nodes must be able to access. Defaults to a folder
    /// in the data directory.
    pub pipeline_root: Option<PathBuf>,
    /// The maximum total size of artifacts in bytes, or `None` for no limit.
    pub artifact_limit: Option<u64>,
    /// The schedule of backups, or `None` for no backups.
    pub backups: Option<BackupSchedule>,
    /// The directory of the keys that encrypt Secrets. Defaults to `keys` in the data directory.
    pub key_directory: Option<PathBuf>,
    /// Called on the Raft thread before it waits. That thread allocates the state, and an allocator
    /// may return memory to the system only from the thread that allocated it.
    pub on_idle: fn(),
    /// The size of the log's new segments, or `None` for the default. Two are kept in reserve.
    pub segment_bytes: Option<u64>,
    /// Whether it only answers requests. It then runs no controllers, and neither moves, copies nor
    /// deletes data.
    pub is_passive: bool,
}

/// The addresses of a member at which the HTTP APIs may be served.
#[derive(Debug, Clone, Copy)]
pub(crate) enum HttpScope {
    Everywhere,
    /// This address and loopback.
    Only(IpAddr),
}

impl HttpScope {
    pub(crate) fn includes(self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        match self {
            Self::Everywhere => true,
            Self::Only(chosen) => address == chosen.to_canonical() || address.is_loopback(),
        }
    }
}

/// How a new member joins a cluster.
#[derive(Debug, Clone)]
pub struct Join {
    /// The `HOST:PORT` of any existing member.
    pub through: String,
    /// The credential that admits the new member.
    pub with: JoinCredential,
}

/// A credential that admits a new member to a cluster.
#[derive(Debug, Clone)]
pub enum JoinCredential {
    /// The token from an existing member's data directory, sent in plaintext over loopback.
    OwnersToken(String),
    /// A join token with the role `member`, sent over TLS.
    Token(JoinToken),
}

impl Config {
    /// Returns the default configuration for a data directory.
    pub fn new(data: PathBuf) -> Self {
        Self {
            data,
            grpc: ([127, 0, 0, 1], GRPC_PORT).into(),
            http: ([127, 0, 0, 1], HTTP_PORT).into(),
            is_http_chosen: false,
            gateway: GatewayConfig::default(),
            lease: Duration::from_secs(10),
            advertise: None,
            public_url: None,
            public_grpc_url: None,
            tls_certificates: Vec::new(),
            tls_keys: Vec::new(),
            oidc: None,
            join: None,
            metrics_require_token: false,
            tls: false,
            pipeline_root: None,
            artifact_limit: None,
            backups: None,
            key_directory: None,
            on_idle: || (),
            segment_bytes: None,
            is_passive: false,
        }
    }

    /// Returns whether the gRPC API uses TLS. It always does on a non-loopback address, and with a
    /// public URL or a certificate of the site.
    pub fn is_tls(&self) -> bool {
        let is_public = self.public_url.is_some()
            || self.public_grpc_url.is_some()
            || !self.tls_certificates.is_empty();
        self.tls || is_public || !self.grpc.ip().is_loopback()
    }

    /// Returns the addresses at which the HTTP APIs may be served.
    pub(crate) fn http_scope(&self) -> HttpScope {
        if self.is_http_chosen && !self.http.ip().is_unspecified() {
            HttpScope::Only(self.http.ip())
        } else {
            HttpScope::Everywhere
        }
    }

    /// Returns the root of pipeline artifacts as an absolute path or a URI.
    pub(crate) fn pipeline_root(&self) -> String {
        let root = self.pipeline_root.clone();
        let root = root.unwrap_or_else(|| self.data.join("artifacts"));
        match root.display().to_string() {
            uri if uri.contains("://") => uri,
            _ => std::path::absolute(&root).unwrap_or(root).display().to_string(),
        }
    }

    /// Reads and checks the site's certificates.
    pub(crate) fn load_site_certificates(&self) -> Result<SiteCertificates, Error> {
        let certificates = self.tls_certificates.len();
        if certificates != self.tls_keys.len() {
            return Err(Error::UnpairedCertificates { certificates, keys: self.tls_keys.len() });
        }
        let pairs = self.tls_certificates.iter().cloned().zip(self.tls_keys.iter().cloned());
        let files: Vec<_> = pairs.map(|(chain, key)| SiteFiles { chain, key }).collect();
        Ok(SiteCertificates::load(&files, SystemTime::now())?)
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn validate(&self) -> Result<(), Error> {
        if let Some(oidc) = &self.oidc {
            oidc.validate(self.public_url.as_ref().map(PublicUrl::as_str))?;
        }
        if !self.is_tls() && !self.http.ip().is_loopback() {
            return Err(Error::NotLoopback(self.http));
        }
        if self.grpc.ip().is_unspecified() && self.advertise.is_none() {
            return Err(Error::Advertise(self.grpc));
        }
        if self.lease < Duration::from_secs(1) {
            return Err(Error::Lease(self.lease));
        }
        if let Some(backups) = &self.backups {
            if backups.interval < Duration::from_secs(1) {
                return Err(Error::BackupInterval(backups.interval));
            }
            Storage::open(&backups.folder)?;
            backups.key()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_said_in_the_clear_where_others_could_hear_it() {
        let mut config = Config::new("/tmp/x".into());
        assert_eq!(config.validate(), Ok(()));
        config.http = "[::1]:0".parse().unwrap();
        assert_eq!(config.validate(), Ok(()));
        assert!(!config.is_tls());
        config.http = "10.0.0.1:7451".parse().unwrap();
        assert!(matches!(config.validate(), Err(Error::NotLoopback(_))));
        config.grpc = "10.0.0.1:7450".parse().unwrap();
        assert!(config.is_tls());
        assert_eq!(config.validate(), Ok(()));
        config.grpc = "0.0.0.0:7450".parse().unwrap();
        assert!(matches!(config.validate(), Err(Error::Advertise(_))));
        config.advertise = Some("gpu-1:7450".into());
        assert_eq!(config.validate(), Ok(()));
    }
}
