//! The data of `muster login`: the coordinator, and the user's token or certificate.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use muster_client::Credentials;
use muster_model::{CredentialKind, ErrorCode};
use muster_trust::{Fingerprint, Identity, UserToken, exists, read_private, write_private};
use serde::{Deserialize, Serialize};

use crate::connect::unauthenticated;
use crate::exit::Failure;

/// The extension of the certificate's file.
const CERTIFICATE_EXTENSION: &str = "pem";

/// A coordinator and the user's credentials.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Login {
    /// The coordinator's URL.
    pub(crate) server: String,
    /// The URL by which people know the cluster, if that is not `server`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) public_url: Option<String>,
    /// The user's token; empty if there is a certificate next to this file.
    #[serde(default)]
    pub(crate) token: String,
    /// When a token that was issued for this login expires, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) expires: Option<i64>,
    /// The default namespace, from `muster login -n`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) namespace: Option<String>,
    /// The absolute path of `muster login --ca-file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ca_file: Option<PathBuf>,
}

/// The folder of the user's settings: `$XDG_CONFIG_HOME/muster`.
pub(crate) fn config_folder() -> Option<PathBuf> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let config = variable("XDG_CONFIG_HOME").map(PathBuf::from).filter(|d| d.is_absolute());
    let config = config.or_else(|| Some(PathBuf::from(variable("HOME")?).join(".config")))?;
    Some(config.join("muster"))
}

impl Login {
    fn path() -> Option<PathBuf> {
        config_folder().map(|folder| folder.join("login.json"))
    }

    fn required_path() -> Result<PathBuf, Failure> {
        Self::path().ok_or_else(|| {
            Failure::usage("there is no home directory to save the login in; set XDG_CONFIG_HOME")
        })
    }

    /// Fails unless a login can be saved.
    pub(crate) fn check_writable() -> Result<(), Failure> {
        let probe = Self::required_path()?.with_extension(format!("{}.tmp", std::process::id()));
        write_private(&probe, "").map_err(|error| {
            Failure::usage(format!(
                "the login cannot be saved: {error}; set XDG_CONFIG_HOME to a folder of your own"
            ))
        })?;
        Ok(std::fs::remove_file(probe)?)
    }

    /// The file with the user's key and certificate.
    pub(crate) fn certificate_path() -> Result<PathBuf, Failure> {
        Ok(Self::required_path()?.with_extension(CERTIFICATE_EXTENSION))
    }

    /// Reads the login, if there is one.
    pub(crate) fn load() -> Result<Option<Self>, Failure> {
        let Some(path) = Self::path().filter(|path| exists(path)) else { return Ok(None) };
        let text = read_private(&path).map_err(|error| Failure::usage(error.to_string()))?;
        serde_json::from_str(&text).map(Some).map_err(|error| {
            let path = path.display();
            Failure::usage(format!("{path} is damaged ({error}); `muster logout` removes it"))
        })
    }

    /// The URL to name in messages.
    pub(crate) fn url(&self) -> &str {
        self.public_url.as_deref().unwrap_or(&self.server)
    }

    pub(crate) fn expire_after(&mut self, ttl: Duration) {
        self.expires = Timestamp::now().checked_add(ttl).ok().map(Timestamp::as_second);
    }

    pub(crate) fn expiry(&self) -> Option<Timestamp> {
        Timestamp::from_second(self.expires?).ok()
    }

    /// Whether the coordinator has issued the token for this login, so that nothing else uses it.
    pub(crate) fn is_issued(&self) -> bool {
        let prefix = format!("{}_", CredentialKind::Login.name());
        UserToken::parse(&self.token).is_ok_and(|token| token.name.starts_with(&prefix))
    }

    /// Returns the fingerprint of the cluster's authority.
    pub(crate) fn authority(&self) -> Result<Fingerprint, Failure> {
        if !self.token.is_empty() {
            let token = UserToken::parse(&self.token).map_err(|error| unauthenticated(&error))?;
            return Ok(token.ca);
        }
        match Identity::load(&Self::certificate_path()?) {
            Ok(Some(identity)) => Ok(identity.ca().fingerprint()),
            Ok(None) => {
                Err(unauthenticated(&"your certificate is gone; log in with `muster login`"))
            }
            Err(error) => Err(unauthenticated(&error)),
        }
    }

    /// The user's credentials.
    pub(crate) fn credentials(&self) -> Result<Credentials, Failure> {
        // The coordinator forgets expired tokens, and then cannot name the cause.
        if let Some(end) = self.expiry().filter(|end| *end <= Timestamp::now()) {
            let message = format!("your login expired at {end}; log in again with `muster login`");
            return Err(unauthenticated(&message));
        }
        if !self.token.is_empty() {
            return user(&self.token);
        }
        let refused = |reason: String| Failure::unreachable(ErrorCode::UNAUTHENTICATED, reason);
        let path = Self::certificate_path()?;
        let identity = Identity::load(&path).map_err(|error| refused(error.to_string()))?;
        match identity.filter(|identity| identity.expires() > SystemTime::now()) {
            Some(identity) => Ok(Credentials::identity(&identity)),
            None => Err(refused(
                "your certificate has expired; log in again with `muster login`".into(),
            )),
        }
    }

    /// Saves the login, with a certificate if there is one.
    pub(crate) fn store(&self, certificate: Option<&Identity>) -> Result<PathBuf, Failure> {
        let path = Self::required_path()?;
        let certificate_path = path.with_extension(CERTIFICATE_EXTENSION);
        match certificate {
            Some(certificate) => {
                certificate
                    .store(&certificate_path)
                    .map_err(|error| Failure::usage(error.to_string()))?;
            }
            None if exists(&certificate_path) => std::fs::remove_file(certificate_path)?,
            None => {}
        }
        let text = serde_json::to_string_pretty(self)
            .map_err(|error| Failure::usage(error.to_string()))?;
        write_private(&path, &text).map_err(|error| Failure::usage(error.to_string()))?;
        Ok(path)
    }

    /// Deletes the login. Returns whether there was one.
    pub(crate) fn forget() -> Result<bool, Failure> {
        let path = Self::required_path()?;
        let certificate = path.with_extension(CERTIFICATE_EXTENSION);
        if exists(&certificate) {
            std::fs::remove_file(certificate)?;
        }
        match std::fs::remove_file(path) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns the credentials for a user token, which pins the cluster's certificate authority.
pub(crate) fn user(token: &str) -> Result<Credentials, Failure> {
    let token = UserToken::parse(token).map_err(|error| unauthenticated(&error))?;
    Credentials::pinned(&token.bearer(), token.ca)
        .ok_or_else(|| unauthenticated(&"the token has invalid characters"))
}
