//! The identity of a machine, from which object_store gets credentials and renews them.
//!
//! Only the variables of a process itself choose one, and never the settings of a job. A job gets
//! the credentials from its agent, in a file.

use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, RetryConfig};

use crate::token_file::TokenFile;
use crate::{Error, root_cause, settings};

/// Chooses the provider.
pub const IDENTITY_VARIABLE: &str = "MUSTER_BUCKET_IDENTITY";
/// Names the namespaces that may use it.
const NAMESPACES_VARIABLE: &str = "MUSTER_BUCKET_NAMESPACES";
/// Stands for every namespace.
pub const ALL_NAMESPACES: &str = "*";

/// The variable with the path of a file from [`Identity::lend`].
pub const LENT_VARIABLE: &str = "MUSTER_BUCKET_CREDENTIALS";

const PROVIDER_TIMEOUT: Duration = Duration::from_secs(10);
const PROVIDER_RETRIES: usize = 2;

/// Why an identity gives no credentials.
#[derive(Debug, Clone, thiserror::Error)]
pub enum IdentityError {
    #[error("{IDENTITY_VARIABLE} is {0:?}; set it to instance, web-identity or container")]
    UnknownProvider(String),
    #[error("{IDENTITY_VARIABLE} is {provider}, so {variable} must be set, too")]
    Incomplete { provider: String, variable: &'static str },
    #[error("{NAMESPACES_VARIABLE} is set, so {IDENTITY_VARIABLE} must be set, too")]
    NothingToLend,
    #[error("{NAMESPACES_VARIABLE} has {0:?}; list namespaces with commas between them, or *")]
    Namespace(String),
    #[error("the machine's identity ({IDENTITY_VARIABLE}) gives no credentials: {0}")]
    Unavailable(String),
}

impl IdentityError {
    /// Returns the content of a file that passes this error on in place of credentials.
    pub fn to_lent(&self) -> String {
        let reason = match self {
            Self::Unavailable(reason) => reason.clone(),
            other => other.to_string(),
        };
        format!("ERROR={}\n", reason.replace('\n', " "))
    }
}

/// A source of credentials that expire.
#[derive(Debug, Clone)]
pub struct Identity {
    source: Source,
    namespaces: Vec<String>,
}

#[derive(Debug, Clone)]
enum Source {
    Provider(AwsCredentialProvider),
    Lent(PathBuf),
}

impl Identity {
    /// Returns the identity that the variables of this process choose. Sends no request.
    ///
    /// # Errors
    /// Fails if they are invalid or incomplete.
    pub fn chosen() -> Result<Option<Self>, IdentityError> {
        static CHOSEN: LazyLock<Result<Option<Identity>, IdentityError>> =
            LazyLock::new(|| Identity::from_variables(&|name| std::env::var(name).ok()));
        CHOSEN.clone()
    }

    /// Returns the identity that the agent has lent to this process's job.
    pub fn lent() -> Option<Self> {
        let file = std::env::var_os(LENT_VARIABLE).filter(|path| !path.is_empty())?;
        Some(Self { source: Source::Lent(file.into()), namespaces: Vec::new() })
    }

    /// Returns the chosen identity, or else the lent one.
    ///
    /// # Errors
    /// See [`Self::chosen`].
    pub fn of_process() -> Result<Option<Self>, Error> {
        Ok(Self::chosen()?.or_else(Self::lent))
    }

    pub(crate) fn from_variables(
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, IdentityError> {
        let variable = |name: &str| settings::trimmed(variable(name));
        let mut namespaces = Vec::new();
        for name in variable(NAMESPACES_VARIABLE).iter().flat_map(|list| list.split(',')) {
            let name = name.trim().to_owned();
            let is_letter = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
            if name.is_empty() || name != ALL_NAMESPACES && !name.chars().all(is_letter) {
                return Err(IdentityError::Namespace(name));
            }
            namespaces.push(name);
        }

        match variable(IDENTITY_VARIABLE) {
            Some(name) => {
                Ok(Some(Self { source: Source::Provider(provider(&name, &variable)?), namespaces }))
            }
            None if namespaces.is_empty() => Ok(None),
            None => Err(IdentityError::NothingToLend),
        }
    }

    /// The namespaces that may use it, or [`ALL_NAMESPACES`].
    pub fn namespaces(&self) -> &[String] {
        &self.namespaces
    }

    /// Returns the entry of [`Self::namespaces`] that lets a namespace use it.
    pub fn grant(&self, namespace: &str) -> Option<&str> {
        self.namespaces
            .iter()
            .map(String::as_str)
            .find(|it| [namespace, ALL_NAMESPACES].contains(it))
    }

    /// Returns the content of a file with the current credentials.
    ///
    /// # Errors
    /// Fails if the provider gives none.
    pub async fn lend(&self) -> Result<String, IdentityError> {
        let AwsCredential { key_id, secret_key, token } = &*self.credential().await?;
        let token = token.as_deref().unwrap_or_default();
        Ok(format!(
            "AWS_ACCESS_KEY_ID={key_id}\nAWS_SECRET_ACCESS_KEY={secret_key}\nAWS_SESSION_TOKEN={token}\n"
        ))
    }

    async fn credential(&self) -> Result<Arc<AwsCredential>, IdentityError> {
        let file = match &self.source {
            Source::Provider(provider) => {
                return provider.get_credential().await.map_err(unavailable);
            }
            Source::Lent(file) => file,
        };
        let unusable = |why: &str| IdentityError::Unavailable(format!("{}: {why}", file.display()));
        let text = tokio::fs::read_to_string(file).await;
        let text = text.map_err(|error| unusable(&error.to_string()))?;
        let value = |name: &str| {
            let found = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
            settings::trimmed(found.map(str::to_owned))
        };
        if let Some(reason) = value("ERROR") {
            return Err(IdentityError::Unavailable(reason));
        }

        let keys = value("AWS_ACCESS_KEY_ID").zip(value("AWS_SECRET_ACCESS_KEY"));
        let (key_id, secret_key) = keys.ok_or_else(|| unusable("it holds no keys"))?;
        Ok(Arc::new(AwsCredential { key_id, secret_key, token: value("AWS_SESSION_TOKEN") }))
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Identity {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let credential = self.credential().await;
        credential
            .map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })
    }
}

/// Keeps only the innermost cause, because the address of a request may hold a token.
fn unavailable(error: impl std::error::Error) -> IdentityError {
    IdentityError::Unavailable(root_cause(&error))
}

/// With incomplete settings, object_store would ask the metadata service, so they are an error.
fn provider(
    name: &str,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<AwsCredentialProvider, IdentityError> {
    use AmazonS3ConfigKey as Key;

    const RELATIVE_URI: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
    let required: &[(&str, Key)] = match name {
        "instance" => &[],
        "web-identity" => &[
            ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
            ("AWS_ROLE_ARN", Key::RoleArn),
        ],
        "container" if variable(RELATIVE_URI).is_some() => {
            &[(RELATIVE_URI, Key::ContainerCredentialsRelativeUri)]
        }
        "container" => &[
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", Key::ContainerCredentialsFullUri),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", Key::ContainerAuthorizationTokenFile),
        ],
        _ => return Err(IdentityError::UnknownProvider(name.to_owned())),
    };
    // Later ones take precedence.
    let optional = [
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", Key::MetadataEndpoint),
        ("AWS_ENDPOINT_URL", Key::StsEndpoint),
        ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
        ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
        ("AWS_DEFAULT_REGION", Key::Region),
        ("AWS_REGION", Key::Region),
    ];

    let options = settings::client_options(variable).map_err(unavailable)?;
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name("unused")
        .with_client_options(options.with_timeout(PROVIDER_TIMEOUT))
        .with_retry(RetryConfig { max_retries: PROVIDER_RETRIES, ..RetryConfig::default() });
    for &(wanted, key) in required {
        let missing = || IdentityError::Incomplete { provider: name.to_owned(), variable: wanted };
        builder = builder.with_config(key, variable(wanted).ok_or_else(missing)?);
    }
    for (wanted, key) in optional {
        if let Some(value) = variable(wanted) {
            builder = builder.with_config(key, value.trim_end_matches('/'));
        }
    }
    if let Some(file) = builder.get_config_value(&Key::ContainerAuthorizationTokenFile) {
        builder = builder
            .with_config(Key::ContainerAuthorizationTokenFile, "/dev/null")
            .with_http_connector(TokenFile(file.into()));
    }
    Ok(Arc::clone(builder.build().map_err(unavailable)?.credentials()))
}
