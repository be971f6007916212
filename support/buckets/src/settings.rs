//! Builds the client of a bucket from the environment variables of the AWS tools.

use std::io;
use std::sync::Arc;

use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential, AwsCredentialProvider};
use object_store::{
    Certificate, ClientOptions, HeaderMap, HeaderValue, RetryConfig, StaticCredentialProvider,
};

use crate::guard::Guard;
use crate::transport::{Bucket, Connector};
use crate::{Error, Identity, REQUEST_TIMEOUT};

const GOOGLE_ENDPOINT: &str = "https://storage.googleapis.com";
const MAX_BUNDLE_BYTES: u64 = 4 << 20;

/// The client of a bucket.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) store: AmazonS3,
    pub(crate) bucket: Arc<Bucket>,
}

pub(crate) fn client(
    scheme: &str,
    name: &str,
    setting: &dyn Fn(&str) -> Option<String>,
    mut identity: Option<Identity>,
    mut guard: Option<Guard>,
) -> Result<Client, Error> {
    let setting = |name: &str| trimmed(setting(name));
    let mut options = client_options(&setting)?;

    let mut endpoint = setting("AWS_ENDPOINT_URL_S3").or_else(|| setting("AWS_ENDPOINT_URL"));
    let mut keys = setting("AWS_ACCESS_KEY_ID").zip(setting("AWS_SECRET_ACCESS_KEY"));
    if scheme == "gs" {
        // The variable that Google's own clients read.
        let emulator = setting("STORAGE_EMULATOR_HOST");
        let google = emulator.as_deref().unwrap_or(GOOGLE_ENDPOINT);
        // Do not send the credentials for another server to Google.
        identity = None;
        if endpoint.as_deref() != Some(google) {
            keys = None;
        }
        let token = setting("GOOGLE_OAUTH_ACCESS_TOKEN").map(|token| format!("Bearer {token}"));
        if let Some(header) = token.and_then(|token| HeaderValue::try_from(token).ok()) {
            let mut headers = HeaderMap::new();
            headers.insert("authorization", header);
            options = options.with_default_headers(headers);
            keys = None;
        }
        endpoint =
            Some(if google.contains("://") { google.into() } else { format!("http://{google}") });
    } else if scheme != "s3" && endpoint.is_none() {
        return Err(Error::NoEndpoint);
    }

    let region = setting("AWS_REGION").or_else(|| setting("AWS_DEFAULT_REGION"));
    let region = region.unwrap_or_else(|| "us-east-1".into());
    let is_virtual = setting("AWS_S3_ADDRESSING_STYLE").as_deref() == Some("virtual");
    // Otherwise the name could choose the host.
    let is_host_name = name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if is_virtual && !is_host_name {
        return Err(Error::Uri);
    }
    let is_anonymous = keys.is_none() && identity.is_none();
    if let Some(guard) = &mut guard {
        guard.uses_identity = keys.is_none() && identity.is_some();
        guard.headers = options.get_default_headers().cloned().unwrap_or_default();
        guard.authorities = authorities(&setting, reqwest::Certificate::from_pem_bundle)?;
        guard.accepts_any_certificate = accepts_any_certificate(&setting);
    }
    let credentials: AwsCredentialProvider = match (keys, identity) {
        (None, Some(identity)) => Arc::new(identity),
        (keys, _) => {
            let (key_id, secret_key) = keys.unwrap_or_default();
            let token = setting("AWS_SESSION_TOKEN");
            Arc::new(StaticCredentialProvider::new(AwsCredential { key_id, secret_key, token }))
        }
    };

    let mut builder = AmazonS3Builder::new()
        .with_client_options(options)
        .with_retry(RetryConfig { retry_timeout: REQUEST_TIMEOUT, ..RetryConfig::default() })
        .with_region(&region)
        .with_bucket_name(name)
        .with_virtual_hosted_style_request(is_virtual)
        // Google Cloud Storage and Alibaba OSS lack `DeleteObjects`.
        .with_disable_bulk_delete(true)
        .with_skip_signature(is_anonymous)
        // Set the keys even if they are empty, so that the library does not look for others.
        .with_credentials(Arc::clone(&credentials));

    if let Some(endpoint) = endpoint {
        builder = builder.with_endpoint(if is_virtual {
            endpoint.trim_end_matches('/').replacen("://", &format!("://{name}."), 1)
        } else {
            endpoint
        });
    }

    let bucket = Arc::new(Bucket {
        credentials: (!is_anonymous).then_some(credentials),
        guard,
        configured_region: region,
        actual_region: Default::default(),
        skipped_keys: Default::default(),
        accepts_gzip: Default::default(),
    });

    let store = builder.with_http_connector(Connector(Arc::clone(&bucket))).build()?;
    Ok(Client { store, bucket })
}

/// An empty setting counts as missing.
pub(crate) fn trimmed(value: Option<String>) -> Option<String> {
    Some(value?.trim().to_owned()).filter(|value| !value.is_empty())
}

pub(crate) fn client_options(
    setting: &dyn Fn(&str) -> Option<String>,
) -> Result<ClientOptions, Error> {
    muster_trust::install_crypto_provider();
    let options = ClientOptions::new()
        .with_allow_http(true)
        .with_allow_invalid_certificates(accepts_any_certificate(setting))
        .with_timeout_disabled()
        .with_read_timeout(REQUEST_TIMEOUT);
    let authorities = authorities(setting, Certificate::from_pem_bundle)?;
    Ok(authorities.into_iter().fold(options, ClientOptions::with_root_certificate))
}

fn accepts_any_certificate(setting: &dyn Fn(&str) -> Option<String>) -> bool {
    // These are the words of `parse_switch` in muster-model, on which this folder cannot depend.
    setting("S3_VERIFY_SSL")
        .is_some_and(|value| matches!(&*value.to_lowercase(), "0" | "false" | "no" | "off"))
}

/// Reads the certificates of `AWS_CA_BUNDLE`: PEM text, as in a Secret, or the path of a file.
fn authorities<C, E>(
    setting: &dyn Fn(&str) -> Option<String>,
    parse: fn(&[u8]) -> Result<Vec<C>, E>,
) -> Result<Vec<C>, Error> {
    let Some(bundle) = setting("AWS_CA_BUNDLE") else { return Ok(Vec::new()) };
    let bundle = bundle.as_str();
    let read = || match std::fs::metadata(bundle)? {
        file if file.is_file() && file.len() <= MAX_BUNDLE_BYTES => std::fs::read(bundle),
        _ => Err(io::ErrorKind::InvalidInput.into()),
    };
    let pem = if bundle.contains("-----BEGIN") { Ok(bundle.into()) } else { read() };
    let certificates = pem.ok().and_then(|pem| parse(&pem).ok());
    certificates.filter(|certificates| !certificates.is_empty()).ok_or(Error::Authorities)
}
