//! Learns a cluster's addresses and authority from its URL.

use std::path::PathBuf;

use clap::Args;
use muster_model::ErrorCode;
use muster_trust::{ClusterInfo, DiscoveryError, Fingerprint, ServerTrust};

use crate::exit::Failure;

/// How to verify a server whose certificate the operating system does not trust.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct TrustArgs {
    /// Trust the CA certificates in this PEM file, instead of the system's.
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_file: Option<PathBuf>,
    /// Trust the cluster whose CA certificate has this SHA-256 fingerprint.
    #[arg(long, value_name = "HEX", value_parser = fingerprint, conflicts_with = "ca_file")]
    pub(crate) ca_fingerprint: Option<Fingerprint>,
}

impl TrustArgs {
    /// Whether an authority is given, instead of those of the operating system.
    pub(crate) fn has_chosen_trust(&self) -> bool {
        self.ca_file.is_some() || self.ca_fingerprint.is_some()
    }
}

/// Reads a fingerprint, also in upper case and with colons, as OpenSSL prints it.
fn fingerprint(text: &str) -> Result<Fingerprint, &'static str> {
    Fingerprint::parse(&text.replace(':', "").to_ascii_lowercase())
        .ok_or("a fingerprint has 64 hexadecimal digits")
}

/// Asks the server at `url`, on its HTTP or its gRPC port, about its cluster.
pub(crate) async fn discover(url: &str, args: &TrustArgs) -> Result<ClusterInfo, Failure> {
    let trust = match (&args.ca_file, args.ca_fingerprint) {
        (Some(file), _) => ServerTrust::File(file.clone()),
        (None, Some(fingerprint)) => ServerTrust::Pinned(fingerprint),
        (None, None) => ServerTrust::System,
    };
    let mut info = ClusterInfo::fetch(url, &trust).await.map_err(|error| match error {
        DiscoveryError::Untrusted { .. } => Failure::unreachable(
            ErrorCode::UNAUTHENTICATED,
            format!(
                "{error}; ask an admin for the site's authority and name it with --ca-file, or \
                 for the --ca-fingerprint of the cluster's own"
            ),
        ),
        _ => Failure::from(error),
    })?;

    // The address that has just worked may be a forwarded port, which the members do not know.
    if info.is_grpc_port {
        url.clone_into(&mut info.server);
    }
    Ok(info)
}

/// Asks about the cluster of a known authority. A proxy in front of the page has only the site's
/// certificate. It learns no secret, because the addresses that it names are verified in turn.
pub(crate) async fn discover_with_authority(
    url: &str,
    authority: Fingerprint,
    args: &TrustArgs,
) -> Result<Option<ClusterInfo>, Failure> {
    let is_foreign = match ClusterInfo::fetch(url, &ServerTrust::Pinned(authority)).await {
        Ok(info) => return Ok(Some(info)),
        // Of several addresses, another one may still work.
        Err(error) => matches!(error, DiscoveryError::Untrusted { .. }) && !url.contains(','),
    };

    let site = args.ca_file.clone().map_or(ServerTrust::System, ServerTrust::File);
    match ClusterInfo::fetch(url, &site).await {
        Ok(info) => Ok((info.authority.fingerprint() == authority).then_some(info)),
        Err(error @ DiscoveryError::Untrusted { .. }) if is_foreign => Err(Failure::unreachable(
            ErrorCode::NO_COORDINATOR,
            format!(
                "{error}. If it is a proxy, name the site's authority with --ca-file; otherwise \
                 the server belongs to another cluster than the token"
            ),
        )),
        Err(error @ DiscoveryError::CaFile { .. }) if is_foreign => Err(error.into()),
        Err(_) => Ok(None),
    }
}

impl From<DiscoveryError> for Failure {
    fn from(error: DiscoveryError) -> Self {
        let message = error.to_string();
        match error {
            DiscoveryError::Url(_)
            | DiscoveryError::CaFile { .. }
            | DiscoveryError::SystemAuthorities { .. } => Self::usage(message),
            DiscoveryError::Untrusted { .. } => {
                Self::unreachable(ErrorCode::UNAUTHENTICATED, message)
            }
            DiscoveryError::Unreachable { .. } | DiscoveryError::NotDescribed { .. } => {
                Self::unreachable(ErrorCode::NO_COORDINATOR, message)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_can_be_copied_from_openssl() {
        assert_eq!(fingerprint(&["AB"; 32].join(":")).unwrap().bytes(), [0xab; 32]);
        assert!(fingerprint("ab").is_err());
    }
}
