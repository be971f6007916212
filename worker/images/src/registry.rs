//! Settings for accessing registries: logins, mirrors, certificate authorities and retries.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::sharing::Sharing;

/// Settings for accessing registries. The default suits most machines.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Registries {
    /// Mirrors, which are tried in this order before the registry that they mirror.
    pub mirrors: Vec<Mirror>,
    /// PEM files of certificate authorities to trust in addition to the machine's.
    pub authorities: Vec<PathBuf>,
    /// Registries and mirrors, as `host` or `host:port`, that are accessed without TLS. All others
    /// require TLS unless they are on a loopback address.
    pub plain_http: Vec<String>,
    pub retry_policy: RetryPolicy,
    /// Sharing of downloads with other machines that pull the same image.
    #[serde(skip)]
    pub sharing: Option<Sharing>,
}

/// An alternative source for the images of a registry.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Mirror {
    /// The mirrored registry, such as `docker.io`.
    pub registry: String,
    /// `host` or `host:port`, optionally followed by a repository prefix: `mirror.example/hub`.
    pub location: String,
    pub login: Option<Login>,
}

/// Credentials for a registry.
#[derive(Clone, Serialize, Deserialize)]
pub enum Login {
    /// A user with a password or an access token.
    Password { user: String, password: String },
    /// A refresh token that is exchanged for access tokens, as stored by `az acr login`.
    IdentityToken(String),
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password { user, .. } => write!(f, "Password({user:?})"),
            Self::IdentityToken(_) => f.write_str("IdentityToken"),
        }
    }
}

/// How transient errors are retried: rate limits, server errors and broken connections.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RetryPolicy {
    /// The number of attempts for a request that makes no progress.
    pub max_attempts: u32,
    /// The delay before the first retry. It doubles with each further retry.
    pub initial_delay: Duration,
    /// The longest delay. The request fails if the registry asks for a longer one.
    pub max_delay: Duration,
    /// A connection that delivers no data for this long counts as broken.
    pub idle_timeout: Duration,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            max_attempts: 6,
            initial_delay: Duration::from_secs(1),
            max_delay: Duration::from_secs(60),
            idle_timeout: Duration::from_secs(30),
        }
    }
}
