//! Finds the Secret for a remote model, in the places where KServe looks for it.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use muster_model::{ModelLocation, ObjectMeta, StorageUri};
use serde_json::Value;

use super::{ModelError, ModelRequest, Scope};

const STORAGE_CONFIG: &str = "storage-config";
const ANNOTATION_PREFIX: &str = "serving.kserve.io/";

/// The annotations of a Secret or ServiceAccount that describe a bucket, and their settings.
const S3_ANNOTATIONS: [(&str, &str); 7] = [
    ("s3-endpoint", "S3_ENDPOINT"),
    ("s3-usehttps", "S3_USE_HTTPS"),
    ("s3-region", "AWS_DEFAULT_REGION"),
    ("s3-verifyssl", "S3_VERIFY_SSL"),
    ("s3-usevirtualbucket", "S3_USER_VIRTUAL_BUCKET"),
    ("s3-useanoncredential", "awsAnonymousCredential"),
    ("s3-cabundle", "AWS_CA_BUNDLE"),
];

/// Returns the location of a `storageUri` with its credentials.
pub(super) fn remote(
    scope: Scope<'_>,
    uri: &str,
    parsed: StorageUri<'_>,
    request: &ModelRequest<'_>,
) -> Result<ModelLocation, ModelError> {
    let account_name = request.service_account.unwrap_or("default");
    let account = match scope.object("serviceaccounts", account_name)? {
        Some(account) => account,
        None if account_name == "default" || request.secret.is_some() => Value::Null,
        None => return Err(scope.missing("ServiceAccount", account_name)),
    };

    let secret = match request.secret {
        Some(name) => {
            let secret = scope.secret(name)?.ok_or_else(|| scope.missing("Secret", name))?;
            Some((name, secret))
        }
        None => account_secret(scope, &account, parsed)?,
    };

    let mut settings = BTreeMap::new();
    // A bucket of Google is not on the server that an account's S3 settings name.
    let of_account = if parsed == StorageUri::S3 { Some(&account) } else { None };
    for object in of_account.into_iter().chain(secret.as_ref().map(|(_, secret)| secret)) {
        for (annotation, setting) in S3_ANNOTATIONS {
            let value = object.annotation(&format!("{ANNOTATION_PREFIX}{annotation}"));
            settings.extend(value.map(|value| (setting.to_owned(), value.to_owned())));
        }
    }

    Ok(super::remote(uri.to_owned(), secret.map(|(name, _)| name.to_owned()), settings))
}

/// Returns the first Secret of a ServiceAccount that is meant for this kind of address.
fn account_secret<'a>(
    scope: Scope<'_>,
    account: &'a Value,
    uri: StorageUri<'_>,
) -> Result<Option<(&'a str, Value)>, ModelError> {
    let mut absent = None;
    let references = account["secrets"].as_array().into_iter().flatten();
    for name in references.filter_map(|reference| reference["name"].as_str()) {
        match scope.secret(name)? {
            Some(secret) if is_meant_for(&secret, uri) => return Ok(Some((name, secret))),
            Some(_) => {}
            None => absent = absent.or(Some(name)),
        }
    }
    // The missing one may be the right one, and be created next.
    absent.map_or(Ok(None), |name| Err(scope.missing("Secret", name)))
}

fn is_meant_for(secret: &Value, uri: StorageUri<'_>) -> bool {
    let has = |key: &str| secret["data"][key].is_string();
    match uri {
        StorageUri::S3 => {
            let endpoint = format!("{ANNOTATION_PREFIX}s3-endpoint");
            has("AWS_SECRET_ACCESS_KEY")
                || has("awsSecretAccessKey")
                || secret.annotation(&endpoint).is_some()
        }
        StorageUri::Gcs => {
            has("gcloud-application-credentials.json") || has("STORAGE_EMULATOR_HOST")
        }
        StorageUri::HuggingFace { .. } => has("HF_TOKEN") || has("HF_ENDPOINT"),
        StorageUri::Mlflow { .. } => has("MLFLOW_TRACKING_URI") || has("MLFLOW_TRACKING_TOKEN"),
        StorageUri::Http { host } => entry(secret, "https-host").is_some_and(|named| {
            [Some(host), host.split(':').next()].contains(&Some(named.trim()))
        }),
        _ => false,
    }
}

fn entry(secret: &Value, key: &str) -> Option<String> {
    String::from_utf8(STANDARD.decode(secret["data"][key].as_str()?).ok()?).ok()
}

/// Returns the address and the location that a `storage` field describes.
pub(super) fn from_storage_config(
    scope: Scope<'_>,
    storage: &Value,
) -> Result<(String, ModelLocation), ModelError> {
    let parameters = storage["parameters"].as_object().into_iter().flatten();
    let settings: BTreeMap<String, String> = parameters
        .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())))
        .collect();
    let named = storage["key"].as_str();
    let secret = scope.secret(STORAGE_CONFIG)?;
    if named.is_some() && secret.is_none() {
        return Err(scope.missing("Secret", STORAGE_CONFIG));
    }

    let default = settings.get("type").map_or("default".into(), |kind| format!("default_{kind}"));
    let key = named.map_or(default, str::to_owned);
    let text = secret.and_then(|secret| entry(&secret, &key));
    let config = text.and_then(|text| serde_json::from_str::<Value>(&text).ok());
    let config = config.filter(Value::is_object);
    if named.is_some() && config.is_none() {
        return Err(ModelError::StorageKey(key));
    }

    let setting = |name: &str| {
        settings.get(name).map(String::as_str).or_else(|| config.as_ref()?[name].as_str())
    };
    let scheme = setting("type").filter(|kind| ["s3", "gs"].contains(kind));
    let bucket = setting("bucket").or_else(|| setting("default_bucket"));
    let (scheme, bucket) = scheme.zip(bucket).ok_or(ModelError::StorageBucket)?;
    let path = storage["path"].as_str().unwrap_or_default().trim_start_matches('/');
    let uri = format!("{scheme}://{bucket}/{path}");
    StorageUri::parse(&uri)?;

    let location = ModelLocation::Remote {
        uri: uri.clone(),
        secret: config.is_some().then(|| STORAGE_CONFIG.to_owned()),
        secret_key: config.is_some().then_some(key),
        settings,
    };

    Ok((uri, location))
}
