//! Exchanges the key of a Google service account for an access token (RFC 7523).

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reqwest::header::{CONTENT_TYPE, HeaderMap};
use ring::rand::SystemRandom;
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use rustls_pki_types::PrivatePkcs8KeyDer;
use rustls_pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use super::Error;
use super::web::{self, Web};
use crate::settings::GOOGLE_KEY;

const READ_ONLY_SCOPE: &str = "https://www.googleapis.com/auth/devstorage.read_only";
const GRANT_TYPE: &str = "urn%3Aietf%3Aparams%3Aoauth%3Agrant-type%3Ajwt-bearer";
const LIFETIME_SECONDS: u64 = 3600;
/// The margin of Google's own clients.
const RENEWAL_MARGIN_SECONDS: u64 = 225;

#[derive(Deserialize)]
struct ServiceAccountKey {
    client_email: String,
    private_key: String,
    token_uri: String,
}

#[derive(Deserialize)]
struct Token {
    access_token: String,
    expires_in: Option<u64>,
}

pub(super) struct AccessToken {
    pub(super) value: String,
    /// A little before it expires.
    pub(super) renew_at: Instant,
}

pub(super) async fn access_token(key: &str) -> Result<AccessToken, Error> {
    let invalid =
        || Error::Credentials { entry: GOOGLE_KEY, problem: "is not the key of a service account" };
    let key: ServiceAccountKey = serde_json::from_str(key).map_err(|_| invalid())?;
    let assertion = assertion(&key).ok_or_else(invalid)?;
    let request = Web::new(HeaderMap::new())?
        .client
        .post(key.token_uri.as_str())
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(format!("grant_type={GRANT_TYPE}&assertion={assertion}"));
    let response = web::successful(request.send().await.map_err(web::connection)?).await?;
    let token: Token = web::json(response).await?;

    let lifetime = token.expires_in.unwrap_or(LIFETIME_SECONDS).min(LIFETIME_SECONDS);
    let usable = Duration::from_secs(lifetime.saturating_sub(RENEWAL_MARGIN_SECONDS));
    Ok(AccessToken { value: token.access_token, renew_at: Instant::now() + usable })
}

fn assertion(key: &ServiceAccountKey) -> Option<String> {
    let der = PrivatePkcs8KeyDer::from_pem_slice(key.private_key.as_bytes()).ok()?;
    let pair = RsaKeyPair::from_pkcs8(der.secret_pkcs8_der()).ok()?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_secs();
    let claims = json!({
        "iss": key.client_email,
        "scope": READ_ONLY_SCOPE,
        "aud": key.token_uri,
        "iat": now,
        "exp": now + LIFETIME_SECONDS,
    });
    let parts = [json!({"alg": "RS256", "typ": "JWT"}), claims];
    let message = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let mut signature = vec![0; pair.public().modulus_len()];
    pair.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message.as_bytes(), &mut signature).ok()?;
    Some(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
}
