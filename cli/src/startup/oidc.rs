//! The flags of single sign-on.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use muster_commands::args::duration::seconds;
use muster_coordinator::OidcConfig;

/// The settings of the identity provider.
#[derive(Debug, Clone, Args)]
pub(crate) struct Oidc {
    /// Let users sign in with this OpenID Connect provider. Register PUBLIC_URL/sign-in there as
    /// the redirect URL.
    #[arg(long = "oidc-issuer", value_name = "URL")]
    issuer: Option<String>,
    /// The ID of Muster's client at the provider.
    #[arg(long = "oidc-client-id", value_name = "ID")]
    client_id: Option<String>,
    /// The file with the client's secret. A public client has none.
    #[arg(long = "oidc-client-secret-file", value_name = "FILE")]
    client_secret_file: Option<PathBuf>,
    /// Verify the provider with the CA certificates in this PEM file, instead of the system's.
    #[arg(long = "oidc-ca-file", value_name = "FILE")]
    provider_ca_file: Option<PathBuf>,
    /// The claim with a user's name. [default: email, which must be verified]
    #[arg(long = "oidc-name-claim", value_name = "CLAIM")]
    name_claim: Option<String>,
    /// The claim with a user's groups. [default: groups]
    #[arg(long = "oidc-groups-claim", value_name = "CLAIM")]
    groups_claim: Option<String>,
    /// The scopes to request besides openid. [default: email, profile and, if the provider has it,
    /// groups]
    #[arg(long = "oidc-scopes", value_name = "SCOPE,..", value_delimiter = ',')]
    scopes: Vec<String>,
    /// Admit only members of this group. Can be repeated.
    #[arg(long = "oidc-allowed-group", value_name = "GROUP")]
    allowed_groups: Vec<String>,
    /// Admit only users with a verified e-mail address in this domain. Can be repeated.
    #[arg(long = "oidc-allowed-domain", value_name = "DOMAIN")]
    allowed_domains: Vec<String>,
    /// How long a sign-in is valid, at most 30d. [default: 24h]
    #[arg(long = "oidc-login-ttl", value_name = "TIME", value_parser = seconds)]
    login_ttl: Option<Duration>,
    /// For how long after a user's latest sign-in the provider's groups give them roles, also with
    /// their tokens. [default: no limit]
    #[arg(long = "oidc-groups-ttl", value_name = "TIME", value_parser = seconds)]
    groups_ttl: Option<Duration>,
}

impl Oidc {
    /// Returns the settings if any flag is given. The coordinator reports what is missing.
    pub(crate) fn config(&self) -> Option<OidcConfig> {
        let config = OidcConfig {
            issuer: self.issuer.clone().unwrap_or_default(),
            client_id: self.client_id.clone().unwrap_or_default(),
            client_secret_file: self.client_secret_file.clone(),
            ca_file: self.provider_ca_file.clone(),
            name_claim: self.name_claim.clone(),
            groups_claim: self.groups_claim.clone(),
            scopes: self.scopes.clone(),
            allowed_groups: self.allowed_groups.clone(),
            allowed_domains: self.allowed_domains.clone(),
            lifetime: self.login_ttl,
            groups_ttl: self.groups_ttl,
        };
        (self.issuer.is_some() || config != OidcConfig::default()).then_some(config)
    }
}
